"""What the benchmark for a GPU can be checked on without one: its parts run on the CPU."""

import argparse
import json
import subprocess
import sys
from functools import partial

import pytest
import torch

from benchmarks.gpu import __main__ as main
from benchmarks.gpu import checks, speed, steps
from benchmarks.gpu.parts import PartResult
from benchmarks.support.snn.nets import Net
from neuro_engine.kernels import choice
from neuro_engine.models.topology import Conv, Flatten, Pool, Readout
from neurofed.revision import commit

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
    origin = {"commit": commit(), "gpu": "H200", "quick": True}
    asked = []

    def measure(name, options, file, limit_s):
        asked.append(name)
        if len(asked) != 2:  # the second part fails at first
            file.write_text(json.dumps({"origin": origin, "part": PartResult([{"of": name}], [])._asdict()}))

    monkeypatch.setattr(main, "_measure", measure)
    monkeypatch.setattr(torch.cuda, "get_device_name", lambda device: "H200")
    options = argparse.Namespace(quick=True, json=tmp_path / "gpu.json")
    assert main._measure_all(options, tmp_path, CPU) == 1
    names = list(main.PARTS)
    assert asked == names
    assert [row["of"] for row in json.loads(options.json.read_text())["rows"]] == [names[0], *names[2:]]
    assert main._measure_all(options, tmp_path, CPU) == 0
    assert asked == [*names, names[1]]
    assert [row["of"] for row in json.loads(options.json.read_text())["rows"]] == names


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_all_contestants_make_steps(monkeypatch):
    monkeypatch.setattr(torch, "compile", partial(torch.compile, backend="eager"))  # others take minutes on a CPU
    job = steps.Job(TINY, {"SpikingJelly": 1.2, steps.COMPILED: 1.1}, memory=0.7)
    rows, musts = job(CPU, quick=True)
    assert {str(steps.OURS), str(steps.WEIGHT), str(steps.UNCOUNTED)} <= {row["contestant"] for row in rows}
    assert all(row["median_ms"] > 0 for row in rows)
    assert [entry["limit"] for entry in musts] == [1.2, 1.1, 1.05, 0.7]


def test_a_missing_contestant_misses_its_aim():
    assert steps._ratio(None, [1.0]) is None
    assert steps._ratio([3.0, 2.0, 9.0], [1.0, 1.0, 3.0]) == 3.0


def test_a_resumed_training_has_the_weights_of_one_without_a_break(monkeypatch, tmp_path):
    monkeypatch.setattr(checks, "NETS", (None, None, TINY))
    whole = checks._train(CPU, tmp_path / "state", resume=False)
    assert checks._train(CPU, tmp_path / "state", resume=True) == whole


@pytest.mark.slow
def test_the_bandwidth_of_the_kernels_is_measured(monkeypatch):
    pytest.importorskip("triton", reason="triton is not installed: it comes with the extra dev")
    monkeypatch.setattr(choice, "_uses_interpreter", lambda: True)
    row = speed.measure("few", 2, (4, 8, 2, 2), CPU, 1)
    assert all(row[f"{way}_over_copy"] > 0 for way in ("forward", "backward", "backward_again"))
