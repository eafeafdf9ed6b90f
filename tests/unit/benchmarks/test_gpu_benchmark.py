"""What the benchmark for a GPU can be checked on without one: its parts run on the CPU."""

import argparse
import json
import subprocess
import sys

import pytest
import torch

from benchmarks.gpu import __main__ as main
from benchmarks.gpu import checks, fedavg, presets, runs, speed, steps
from benchmarks.gpu.parts import Bench, PartResult, find_ratio
from benchmarks.preset_step.peers import Contestant
from benchmarks.support.snn.nets import Net
from neuro_engine.kernels import choice
from neuro_engine.models.topology import Conv, Flatten, Pool, Readout

CPU = torch.device("cpu")
LAYERS = (Conv(16), Pool(), Conv(32), Pool(), Flatten(), Readout(10))
TINY = Net("tiny", channels=1, side=8, steps=2, batch=2, constant=True, layers=LAYERS)


@pytest.mark.slow
@pytest.mark.skipif(torch.cuda.device_count() > 0, reason="this machine has a GPU")
def test_without_a_gpu_it_says_what_is_missing(tmp_path):
    result = tmp_path / "gpu.json"
    command = [sys.executable, "-m", "benchmarks.gpu", "--json", result]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 61
    assert "there is no GPU cuda:0" in done.stderr
    assert not result.exists()


@pytest.mark.slow
def test_a_second_call_measures_only_what_is_missing(monkeypatch, tmp_path):
    origin = {"gpu": "H200", "quick": True}
    asked = []

    def measure(name, options, file):
        asked.append(name)
        if len(asked) != 2:  # the second part fails at first
            file.write_text(json.dumps({"origin": origin, "part": PartResult([{"of": name}], [])._asdict()}))

    monkeypatch.setattr(main, "_measure", measure)
    monkeypatch.setattr(torch.cuda, "get_device_name", lambda device: "H200")
    options = argparse.Namespace(quick=True, only="", jobs=1, json=tmp_path / "gpu.json")
    assert main._measure_all(options, tmp_path, CPU) == 1
    names = list(main.PARTS)
    assert asked == names
    assert [row["of"] for row in json.loads(options.json.read_text())["rows"]] == [names[0], *names[2:]]
    assert main._measure_all(options, tmp_path, CPU) == 0
    assert asked == [*names, names[1]]
    assert [row["of"] for row in json.loads(options.json.read_text())["rows"]] == names


@pytest.fixture
def bench(monkeypatch, tmp_path):
    monkeypatch.setattr("benchmarks.gpu.parts.set_up_torch", lambda _: None)  # it would change the other tests
    monkeypatch.setattr(steps, "set_up_torch", lambda _: None)
    return Bench(CPU, tmp_path, quick=True)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_all_contestants_make_steps(bench):
    rows, musts = steps.Job(TINY, {"SpikingJelly": 1.2}, memory=0.7)(bench)
    assert {str(steps.OURS), str(steps.UNCOUNTED)} <= {row["contestant"] for row in rows}
    assert all(row["median_ms"] > 0 for row in rows)
    assert [entry["limit"] for entry in musts] == [1.2, 1.05, 0.7]


@pytest.mark.slow
@pytest.mark.drill
def test_a_preset_is_timed_beside_its_peers_and_one_core(bench):
    (ours, *peers), musts = presets.PresetSteps("super-resolution, perceptual")(bench)
    assert min(ours["one_cpu_core_ms"], *(row["median_ms"] for row in peers)) > 0
    assert not musts[-1]["met"]  # a CPU has no CUDA graph


def test_each_worker_of_a_peers_round_starts_from_the_same_weights():
    weight = torch.nn.Parameter(torch.tensor([1.0]))
    fedavg.run_peer_round(Contestant(lambda: weight.data.mul_(2), parameters=[weight]), [1, 3])
    assert weight.item() == (2 + 8) / 2


@pytest.mark.slow
@pytest.mark.drill
@pytest.mark.timeout(900)
def test_a_whole_run_is_timed_beside_loops_with_as_many_steps(bench):
    options = ["--workload=super-resolution", "--preset=fast", "--set=workload.data=leaves", "--local-steps=2"]
    run = runs.WholeRun("fast", "super-resolution, fast", lambda _: [*options, "--workers=2"], "psnr-db")
    (ours, *peers), _ = run(bench)
    assert {peer["steps"] for peer in peers} == {4}
    assert min(row["round_s"] for row in (ours, *peers)) > 0


def test_a_missing_contestant_misses_its_aim():
    assert find_ratio(None, [1.0]) is None
    assert find_ratio([3.0, 2.0, 9.0], [1.0, 1.0, 3.0]) == 3.0


@pytest.mark.slow
def test_tests_that_do_not_pass_are_named(bench):
    file = bench.work / "test_some.py"
    file.write_text("def test_good(): pass\ndef test_bad(): raise ValueError\n")
    (row,), (target,) = checks.PytestFile("some", file)(bench)
    assert (row["passed"], row["not_passed"], target["met"]) == (1, {"test_bad": "failure"}, False)


@pytest.mark.slow
def test_the_bandwidth_of_the_kernels_is_measured(monkeypatch):
    pytest.importorskip("triton", reason="triton is not installed: it comes with the extra dev")
    monkeypatch.setattr(choice, "_uses_interpreter", lambda: True)
    row = speed.measure("few", 2, (4, 8, 2, 2), CPU, 1)
    assert all(row[f"{way}_over_copy"] > 0 for way in ("forward", "backward", "backward_again"))
