"""Private runs with real processes over real gRPC."""

from __future__ import annotations

import os
import signal
from typing import Any

import pytest
import support.paced

pytestmark = pytest.mark.e2e

TINY = ("--preset", "tiny", "--seed", "3", "--local-steps", "2")


@pytest.mark.slow
def test_masked_updates_lead_to_the_same_model_and_show_no_numbers_of_examples(federation: Any) -> None:
    hidden = federation.train(*TINY, "--privacy", "secure-aggregation", run_id="masked", workers=3)
    seen = federation.train(*TINY, run_id="open", workers=3)
    assert [r["model_sha256"] for r in hidden["rounds"]] == [r["model_sha256"] for r in seen["rounds"]]
    for view in hidden["rounds"]:
        assert [(part["state"], part["examples"]) for part in view["workers"]] == [("done", None)] * 3
        assert all(part["energy_j"] > 0 for part in view["workers"])


@pytest.mark.slow
def test_a_worker_killed_behind_its_mask_does_not_spoil_the_round(federation: Any) -> None:
    federation.start_server("--out", "runs")
    workers = federation.start_workers(4)
    long = (*support.paced.CHOSEN, "--workers", "4", "--rounds", "2", "--privacy", "secure-aggregation")
    federation.hold_at("r", "task_progress")
    submitted = federation.command("submit", "--address", federation.address, *long, "--run-id", "r")
    assert submitted.returncode == 0, submitted.stderr
    federation.wait_for_hold()
    os.kill(workers[1].pid, signal.SIGKILL)
    federation.release()
    end = federation.wait_for("r", "run_finished").run_finished
    assert (end.exit_code, end.reason) == (0, "")
    updates = [event.round_aggregated.updates for event in federation.events("r", "round_aggregated")]
    assert updates[-1] == 3
    assert not federation.events("r", "result_rejected")
