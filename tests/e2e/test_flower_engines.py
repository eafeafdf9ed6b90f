"""Flower's own engines, with real processes, train the bits that `neurofed run` does."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import time
import tomllib
from pathlib import Path
from typing import Any

import pytest
import support.processes
from support.backbones import write_tiny_resnet
from support.flower_engines import APP, CONNECTION, start_flower
from support.offline_ray import isolate, need_isolated_ray, prepare_offline_ray
from support.pictures import pictures
from support.testbed.processes import free_port

from neurofed.client import AggregatorClient
from neurofed.errors import NeuroFedError
from neurofed.options import spec
from neurofed.v1.monitor_pb2 import Event

PATIENCE_S = 900.0
"""Each message is a process there that imports torch: on a loaded machine, minutes."""
ROUNDS = 2
CHOSEN = ("--preset", "tiny", "--workers", "2", "--seed", "5", "--rounds", str(ROUNDS), "--codec", "top-k")
CONFIG = {"preset": "tiny", "workers": 2, "seed": 5, "num-server-rounds": ROUNDS, "codec": "top-k"}

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(1800)]


@pytest.fixture(scope="module")
def digests(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """The models of `neurofed run`."""
    folder = tmp_path_factory.mktemp("run")
    done = support.processes.run("run", *CHOSEN, "--json", "--http", "off", folder=folder, timeout=PATIENCE_S)
    assert done.returncode == 0, done.stderr
    return _digests(json.loads(done.stdout))


def _digests(report: dict[str, Any]) -> list[str]:
    assert (report["state"], report["reason"]) == ("completed", "")
    return [row["model_sha256"] for row in report["rounds"]]


def test_the_app_can_be_told_all_that_a_run_can() -> None:
    app = tomllib.loads((APP / "pyproject.toml").read_text())["tool"]["flwr"]["app"]
    assert app["config"] == spec.to_run_config(spec.default_spec())


def test_a_node_trains_a_round_on_the_superlink(tmp_path: Path) -> None:
    with start_flower(tmp_path, 1, PATIENCE_S) as deployment:
        config = """preset="tiny" workers=1 num-server-rounds=1 local-steps=2 settings='{"lr": "0.01"}'"""
        shown = deployment.flwr("run", str(APP), CONNECTION, "--stream", "--run-config", config)
        report = deployment.report()
    assert re.search(r"round 1/1: accuracy .* energy .*report: \S+report.json", shown, re.DOTALL), shown
    assert len(_digests(report)) == 1
    assert report["rounds"][0]["updates"] == 1
    assert report["final"]["energy_j"] > 0


@pytest.mark.drill
@pytest.mark.slow
def test_a_stock_deployment_with_tls_and_known_nodes_trains_the_same_bits_and_can_be_watched(
    tmp_path: Path, digests: list[str]
) -> None:
    address = f"127.0.0.1:{free_port()}"
    with start_flower(tmp_path, 2, PATIENCE_S, secure=True, listen=address) as deployment:
        deployment.submit(" ".join(f"{key}={json.dumps(value)}" for key, value in CONFIG.items()))
        seen = [event.WhichOneof("payload") for event in _watched(address)]
        report = deployment.report()
    assert _digests(report) == digests
    assert report["final"]["energy_j"] > 0
    assert report["final"]["bytes_up"] > 0
    assert {"run_started", "worker_joined", "task_sent", "result_received", "run_finished"} <= set(seen)
    assert seen.count("round_aggregated") == ROUNDS


@pytest.mark.drill
@pytest.mark.slow
def test_a_node_brings_a_folder_of_its_own_and_one_without_ends_no_run(tmp_path: Path) -> None:
    brought = f'data-camera="{pictures(tmp_path / "my pictures", "blue green", 25)}"'
    config = (
        'workload="image-classification" preset="tiny" workers=2 min-workers=1 num-server-rounds=1 '
        """data="camera" local-steps=4 settings='{"classes": "blue,green,red"}'"""
    )
    with start_flower(tmp_path, 2, PATIENCE_S, node_configs=[brought]) as deployment:
        deployment.submit(config)
        report = deployment.report()
    assert (report["state"], report["reason"]) == ("completed", "")
    (only,) = report["rounds"]
    lacking, having = sorted(only["workers"], key=lambda worker: worker["held_out"] or 0)
    assert "this worker has no data named 'camera'" in lacking["reason"]
    assert having["metrics"]["own/examples"] + having["held_out"] == 50
    assert only["updates"] == 1
    assert only["accuracy"] == having["scores"]["accuracy"]


@pytest.mark.drill
@pytest.mark.slow
def test_a_node_gets_the_backbone_in_messages_that_belong_to_no_round(tmp_path: Path) -> None:
    brought = f'data-camera="{pictures(tmp_path / "images", "blue green", 10)}"'
    backbone = write_tiny_resnet(tmp_path / "resnet.safetensors")
    settings = {"classes": "blue,green", "backbone": str(backbone), "size": "32", "start": "random"}
    config = 'workload="image-classification" preset="pretrained" workers=1 num-server-rounds=1 data="camera"'
    with start_flower(tmp_path, 1, PATIENCE_S, node_configs=[brought]) as deployment:
        deployment.submit(f"{config} settings='{json.dumps(settings)}'")
        report = deployment.report()
    assert len(_digests(report)) == 1
    (file,) = report["frozen_files"]
    assert (tmp_path / "home-node-0" / "frozen" / file["sha256"]).stat().st_size == file["size_bytes"]
    assert report["frozen_bytes_down"] > file["size_bytes"]


def _watched(address: str) -> list[Event]:
    """A run's events, from the ServerApp as soon as it is there."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        with AggregatorClient(address) as client:
            try:
                return list(client.watch())
            except NeuroFedError:
                assert time.monotonic() < deadline, "nobody answers"
        time.sleep(0.5)


@pytest.mark.drill
@pytest.mark.slow
def test_the_simulation_engine_trains_the_same_bits_on_two_ray_nodes(tmp_path: Path, digests: list[str]) -> None:
    need_isolated_ray()
    environment = {
        **prepare_offline_ray(tmp_path),
        "NEUROFED_RUNS": str(tmp_path / "runs"),
        "XDG_STATE_HOME": str(tmp_path / "state"),
        "OMP_NUM_THREADS": "1",
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
    }
    run = [sys.executable, "-m", "tests.support.flower_ray", "2", json.dumps(CONFIG)]
    root = Path(__file__).resolve().parents[2]
    command = isolate(["sh", "tests/support/ray_cluster.sh", str(tmp_path), *run], ends_all=True)
    done = subprocess.run(
        command, env=environment, cwd=root, capture_output=True, text=True, check=False, timeout=PATIENCE_S
    )
    assert done.returncode == 0, done.stderr[-2000:]
    (report,) = (tmp_path / "runs").glob("*/report.json")
    assert _digests(json.loads(report.read_text())) == digests
    assert not list(tmp_path.rglob("flower-node-*")), "a client's state lies on one machine"
