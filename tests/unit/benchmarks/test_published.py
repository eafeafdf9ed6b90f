"""The benchmark of published protocols: its peer does the same work, and all its parts run."""

import json
import subprocess
import sys

import pytest
import torch
from PIL import Image

from benchmarks.published import figure, spikingjelly_loop
from benchmarks.published.training import Training

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")


@pytest.fixture(autouse=True)
def peer():
    pytest.importorskip("spikingjelly", reason="it comes with the extra interop")


def test_the_twin_has_our_outputs_and_gradients():
    task = Training("fedsnn-cifar10", {"data": "digits", "width": 0.1, "size": 8, "steps": 3}).task()
    ours, batch = task.build_model(), next(task.train_batches(0, 10, 1, 0))
    task.calibrate(ours)
    twin = spikingjelly_loop.Twin(ours.layers)
    outputs = [model.double()(batch.inputs.double()) for model in (ours, twin)]
    torch.testing.assert_close(*outputs)
    sum(task.loss(output, batch.targets) for output in outputs).backward()
    for mine, theirs in zip(ours.parameters(), twin.parameters(), strict=True):
        assert mine.grad.any()
        torch.testing.assert_close(mine.grad, theirs.grad)


@pytest.mark.slow
def test_a_quick_run_measures_each_kind_of_row_and_can_be_drawn(tmp_path):
    command = [sys.executable, "-m", "benchmarks.published", "--quick", "--json", tmp_path / "result.json"]
    subprocess.run(command, check=True)
    result = json.loads((tmp_path / "result.json").read_text())
    assert {"peer_accuracy", "step_s", "gradient_density", "peak_mib", "curve"} <= set().union(*result["rows"])
    figure.draw(result, tmp_path / "picture.png")
    with Image.open(tmp_path / "picture.png") as picture:
        assert picture.convert("HSV").getextrema()[1][1] > 100, "no coloured line"
