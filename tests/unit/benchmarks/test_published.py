"""The benchmark of published protocols: its peer does the same work, and all its parts run."""

import json
import subprocess
import sys

import pytest
import torch
from PIL import Image

from benchmarks.published import figure, spikingjelly_loop
from benchmarks.published.training import Training, peer_model
from neurofed.api.run_folder import load_latest_checkpoint
from neurofed.transport.tensors import is_statistic

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")


@pytest.fixture(autouse=True)
def peer():
    pytest.importorskip("spikingjelly", reason="it comes with the extra interop")


@pytest.mark.slow
def test_the_twin_has_our_outputs_and_gradients():
    task = Training("fedsnn-cifar10", {"data": "digits", "width": 0.1, "size": 8, "steps": 3}).task()
    ours, batch = task.build_model(), next(task.train_batches(0, 10, 1, 0))
    task.calibrate(ours)
    twin = spikingjelly_loop.PeerNetwork(ours.layers)
    outputs = [model.double()(batch.inputs.double()) for model in (ours, twin)]
    torch.testing.assert_close(*outputs)
    sum(task.loss(output, batch.targets) for output in outputs).backward()
    for mine, theirs in zip(ours.parameters(), twin.parameters(), strict=True):
        assert mine.grad.any()
        torch.testing.assert_close(mine.grad, theirs.grad)


@pytest.mark.slow
def test_a_short_federation_in_fp32_ends_with_the_weights_of_the_loop(tmp_path):
    # Few neurons and steps: once rounding changes a single spike, the two trainings drift apart
    small = {"width": 0.05, "size": 8, "steps": 2, "rounds": 2, "lr_drops": 1, "local_epochs": 2, "per_round": 2}
    settings = {**small, "data": "digits", "clients": 100, "partition": "dirichlet", "precision": "fp32"}
    run = Training("fedsnn-cifar10", settings)
    task, report = run.task(), run.report(tmp_path)
    ours, (checkpoints,) = task.build_model(), tmp_path.glob("*/checkpoints")
    ours.load_state_dict(
        {name: torch.tensor(value) for name, value in load_latest_checkpoint(checkpoints.parent).model.items()}
    )
    first, mine = (
        spikingjelly_loop.initial_model(task).state_dict(),
        spikingjelly_loop.PeerNetwork(ours.layers).state_dict(),
    )
    for name, theirs in peer_model(task, report).state_dict().items():
        if theirs.is_floating_point() and not is_statistic(name):  # so short a run measures its norms again
            assert not torch.allclose(theirs, first[name], atol=1e-4), f"{name} was not trained"
            torch.testing.assert_close(mine[name], theirs)


@pytest.mark.slow
@pytest.mark.drill
def test_a_quick_run_measures_each_kind_of_row_and_can_be_drawn(tmp_path):
    command = [sys.executable, "-m", "benchmarks.published", "--quick", "--json", tmp_path / "result.json"]
    subprocess.run(command, check=True)
    result = json.loads((tmp_path / "result.json").read_text())
    assert {"peer_accuracy", "step_s", "gradient_density", "peak_mib", "curve"} <= set().union(*result["rows"])
    figure.draw(result, tmp_path / "picture.png")
    with Image.open(tmp_path / "picture.png") as picture:
        assert picture.convert("HSV").getextrema()[1][1] > 100, "no coloured line"
    subprocess.run([*command, "--part", "trade-off"], check=True)
    repeated = json.loads((tmp_path / "result.json").read_text())
    for before, after in zip(result["rows"], repeated["rows"], strict=True):
        assert (before != after) == before["variant"].startswith("trade-off"), "only that part has a new CPU time"
