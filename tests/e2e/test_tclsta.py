"""TCLSTA federated stage by stage, with real processes over real gRPC."""

from __future__ import annotations

import dataclasses
from pathlib import Path
from typing import Any

import pytest
from support.events import raw

from workloads.tclsta import PRESETS

pytestmark = pytest.mark.e2e

TINY = {**dataclasses.asdict(PRESETS["tiny"]), "train_clips": 48}


def test_a_run_goes_through_all_stages_and_by_its_other_name_gives_the_same_model(federation: Any) -> None:
    settings = [part for key, value in TINY.items() for part in ("--set", f"workload.{key}={value}")]
    digests = []
    for run_id, workload, preset in (("first", "tclsta", "tiny"), ("second", "video-classification", "full")):
        named = ("--workload", workload, "--preset", preset, "--seed", "3")
        report = federation.train(*named, *settings, run_id=run_id)
        digests.append([view["model_sha256"] for view in report["rounds"]])
    assert digests[0] == digests[1]
    assert len(set(digests[0])) == 4, "every stage trains something"
    spatial, temporal, joint, collaboration = (
        sum(part["energy_j"] for part in view["workers"]) for view in report["rounds"]
    )
    # With frozen backbones the core group does the forward pass alone.
    assert 0 < temporal < 0.7 * spatial
    assert 0 < collaboration < 0.7 * joint
    evaluated = federation.events("first", "model_evaluated")
    assert "accuracy/motion/temporal" in evaluated[-1].model_evaluated.metrics
    assert evaluated[-1].model_evaluated.metrics["host-macs/joint"] > 0


@pytest.mark.slow
def test_workers_train_on_recordings_of_their_own(federation: Any, tmp_path: Path) -> None:
    for number in range(16):
        folder = tmp_path / f"worker-{number % 2}" / ("left", "right")[number // 2 % 2]
        folder.mkdir(parents=True, exist_ok=True)
        events = [(100 * n, (n * (1, -1)[number // 2 % 2]) % 64, n % 48, n % 2) for n in range(number, 300)]
        (folder / f"{number}.raw").write_bytes(raw(3, events, 64, 48))
    (folder / "broken.raw").write_bytes(b"% evt 3.0\n1")
    federation.start_server("--out", "runs")
    for name in ("worker-0", "worker-1"):
        own = ("--name", name, "--data", f"camera={tmp_path / name}")
        federation.start("worker", "join", federation.address, *own)
    federation.wait_for_streams(2)
    named = ("--workload", "tclsta", "--preset", "tiny", "--data", "camera", "--rounds", "1")
    (view,) = federation.train(*named, run_id="own")["rounds"]
    used = [sum(part["metrics"][f"own/{side}"] for side in ("examples", "held-out")) for part in view["workers"]]
    unreadable = [part["metrics"]["own/unreadable"] for part in view["workers"]]
    assert (used, unreadable) == ([8, 9], [0, 1])
