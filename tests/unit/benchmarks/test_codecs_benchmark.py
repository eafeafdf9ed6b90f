"""The benchmark of codecs counts the bytes that real processes send."""

from __future__ import annotations

from typing import Any

import pytest
import torch
from support.federation import open_federation

from benchmarks.codecs import RUN_ID, WORKERS, Federation
from neurofed.v1.control_pb2 import RunSpec


@pytest.fixture
def federation(tmp_path):
    with open_federation(tmp_path) as opened:
        yield opened


@pytest.mark.slow
def test_what_the_benchmark_says_of_a_run_is_what_real_processes_do(
    federation: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(federation.folder / "state"))
    asked = RunSpec(preset="tiny", seed=3, rounds=4, local_steps=2, codec="top-k", codec_settings={"down": "top-k"})
    threads = torch.get_num_threads()
    torch.set_num_threads(1)  # as in a worker: sums over threads have other bits
    try:
        ours = Federation(asked, federation.folder / "in-process").run(4, 4)  # round 3 has fewer metrics
    finally:
        torch.set_num_threads(threads)
    options = ("--preset", "tiny", "--seed", "3", "--local-steps", "2", "--codec", "top-k", "--set", "codec.down=top-k")
    report = federation.train(*options, "--rounds", "4", run_id=RUN_ID, workers=WORKERS)
    assert report["final"]["accuracy"] == ours.accuracies[4]
    assert sum(row["bytes_down"] for row in report["rounds"]) == pytest.approx(ours.bytes_down, rel=0.01)
    tasks = 4 * WORKERS
    assert sum(row["bytes_up"] for row in report["rounds"]) == pytest.approx(ours.bytes_up, abs=24 * tasks), (
        "times deflate as they come"
    )
