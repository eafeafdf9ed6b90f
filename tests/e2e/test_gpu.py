"""What `--device cuda` promises, with real processes. `python -m benchmarks.gpu` runs these tests."""

import json
import sys
from pathlib import Path

import pytest
import torch
from support.common import need
from support.offline_ray import ADDRESS, need_isolated_ray, start_cluster
from support.user_networks import NETWORKS
from torch.utils.data import TensorDataset

import neurofed

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.skipif(not Path("/dev/nvidiactl").exists(), reason="this machine has no GPU"),
]

DEVICE = "cuda"
BRIEF = ("--preset", "tiny", "--local-steps", "4", "--rounds", "3", "--seed", "3", "--device", DEVICE)
PATIENCE_S = 400.0


def report(federation, *arguments):
    done = federation.command(*arguments, "--json", timeout=PATIENCE_S)
    assert done.returncode == 0, done.stderr
    assert "the GPU trains slower" not in done.stderr
    return json.loads(done.stdout)


def digests(report):
    return [row["model_sha256"] for row in report["rounds"]]


def test_five_workers_train_the_demo_and_the_cpu_scores_its_model_alike(federation):
    final = report(federation, "run", "--device", DEVICE, "--run-id", "demo")["final"]
    assert final["accuracy"] > 0.85
    on_cpu = report(federation, "simulate", "--initial", "demo", "--rounds", "1", "--local-steps", "1")["initial"]
    assert on_cpu["accuracy"] == pytest.approx(final["accuracy"], abs=0.02)


def test_real_workers_and_simulations_in_any_number_of_processes_train_the_same_bits(federation):
    real = report(federation, "run", *BRIEF, "--workers", "3")
    for processes in "13":
        simulated = report(federation, "simulate", *BRIEF, "--clients", "3", "--processes", processes)
        assert digests(simulated) == digests(real)
        assert simulated["final"]["energy_j"] == real["final"]["energy_j"]


def test_ray_trains_on_the_gpus_of_its_nodes_with_the_same_bits(federation, tmp_path_factory):
    need_isolated_ray()
    asked = ("simulate", *BRIEF, "--clients", "3")
    with start_cluster(tmp_path_factory.mktemp("ray")) as cluster:
        command = [sys.executable, "-m", "neurofed", *asked, "--ray", ADDRESS, "--json"]
        done = cluster.run(command, cluster.folder / "driver")
    assert done.returncode == 0, done.stderr
    assert digests(json.loads(done.stdout)) == digests(report(federation, *asked, "--processes", "1"))


def test_a_killed_run_resumes_with_the_same_bits(federation):
    asked = ("simulate", *BRIEF, "--clients", "3", "--processes", "1")
    whole = report(federation, *asked)
    federation.hold_at("cut", "checkpoint_written", 2)
    process = federation.start(*asked, "--run-id", "cut")
    federation.wait_for_hold()
    process.kill()
    process.wait()
    resumed = report(federation, "simulate", "--resume", "cut", "--processes", "1", "--device", DEVICE)
    assert digests(resumed) == digests(whole)


@pytest.mark.parametrize("name", NETWORKS)
def test_a_users_network_trains_as_on_the_cpu(tmp_path, caplog, name):
    network = NETWORKS[name]
    need(network.library, "interop")
    torch.manual_seed(0)
    *clients, test = (TensorDataset(*network.draw(16, max_steps=8)) for _ in range(3))
    module = network.build()
    cpu, gpu = (
        neurofed.federate(module, clients, test, rounds=2, batch_size=8, out=tmp_path / device, device=device).report
        for device in ("cpu", DEVICE)
    )
    assert "the GPU trains slower" not in caplog.text
    for figure in ("loss", "energy_j"):
        assert gpu["final"][figure] == pytest.approx(cpu["final"][figure], rel=0.05)
