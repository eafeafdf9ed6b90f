"""A meter's result is plain data, and has the figures that papers print."""

import json
import pickle
from dataclasses import asdict

import pytest
import torch
from click.testing import CliRunner
from support.own_networks import Sequence
from torch import nn
from torch.utils.checkpoint import checkpoint

import neurofed
from neuro_engine.chip import Chip
from neuro_engine.cost import cost
from neurofed.cli.hardware.commands import profile, sweep
from neurofed.errors import ConfigError
from neurofed.report.data import report_data
from neurofed.report.html import render_html
from neurofed.v1.monitor_pb2 import Snapshot

INPUTS = 3 * torch.rand(6, 4, 12, generator=torch.Generator().manual_seed(0))


class Residual(nn.Module):
    def __init__(self, body, shortcut):
        super().__init__()
        self.body, self.shortcut = body, shortcut

    def forward(self, x):
        return self.body(x) + self.shortcut(x)


def build_network(is_branched=False):
    torch.manual_seed(0)
    first = Residual(nn.Linear(12, 16), nn.Linear(12, 16)) if is_branched else nn.Linear(12, 16)
    return nn.Sequential(first, Sequence(), nn.Linear(16, 5))


def measure(network, chip="core32_28nm"):
    """Two batches of training, and one of predictions."""
    optimizer = torch.optim.Adam(network.parameters(), lr=0)
    with neurofed.meter(network, chip=chip) as meter:
        for _ in range(2):
            with meter.batch(examples=4, steps=6):
                network(INPUTS).square().sum().backward()
            optimizer.step()
        with torch.no_grad():
            network(INPUTS)
    return meter


@pytest.fixture(scope="module")
def meter():
    return measure(build_network(is_branched=True))


def test_a_saved_result_has_the_same_figures_on_any_chip(meter, tmp_path):
    own = meter.on(Chip.load("core32_28nm").override({"energy.dram_pj_per_bit": 1.0}))
    own.save(tmp_path / "cost.json")
    loaded = neurofed.MeteredCost.load(tmp_path / "cost.json")
    assert (str(loaded), list(loaded.trace)) == (str(own), list(meter.trace))
    assert loaded.energy_j == own.energy_j < meter.energy_j == pickle.loads(pickle.dumps(meter)).energy_j
    assert loaded.on("core20_28nm").energy_j == measure(build_network(is_branched=True), "core20_28nm").energy_j
    assert loaded.training.per_example.energy_j == loaded.training.energy_j / 8
    assert cost(loaded.prediction.trace, Chip.load("core32_28nm")).energy_j == meter.prediction.energy_j


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("neurofed-meter", "other", "not the result of a meter"),
        ('"version": 2', '"version": 3', "upgrade NeuroFed"),
        ('"dense_ops": ', '"dense_ops": -', "dense_ops: expected a count"),
        ('"batches": 2', '"batches": 0', "at least one step"),
        ('"examples": 8', '"examples": "8"', "examples: expected a count"),
        ('"kernel": [', '"kernel": [1, ', "a list of 2 values"),
        ('"fp": {', '"pf": {', "unknown key pf"),
        ("}", "", "cannot read"),
    ],
)
def test_a_damaged_file_is_refused(meter, tmp_path, old, new, message):
    meter.save(path := tmp_path / "cost.json")
    path.write_text(path.read_text().replace(old, new))
    with pytest.raises(ConfigError, match=message):
        neurofed.MeteredCost.load(path)


@pytest.mark.slow
@pytest.mark.parametrize("chip", ["core20_28nm", "core32_28nm"])
@pytest.mark.parametrize("work", ["training", "prediction"])
def test_profile_and_sweep_give_the_energy_of_the_file(meter, tmp_path, work, chip):
    def run(command, *options):
        return CliRunner().invoke(command, [str(tmp_path / "cost.json"), *options], catch_exceptions=False).stdout

    result = getattr(meter, work).on(chip)
    result.save(tmp_path / "cost.json")
    assert f"on {chip}, one {work}" in run(profile, "--out", str(tmp_path))
    step = json.loads((tmp_path / "profile.json").read_text())
    without_mesh_j = step["energy_j"] - step["energy_by_component_j"].get("noc", 0)
    assert without_mesh_j / 4 == pytest.approx(result.per_example.energy_j, rel=0.01)
    (point,) = json.loads(run(sweep, "--json", "--vary", f"cores.count={Chip.load(chip).cores.count}"))["points"]
    assert point["energy_j_per_sample"] == pytest.approx(result.per_example.energy_j)
    with pytest.raises(ConfigError, match="--spike-rate cannot change"):
        run(profile, "--spike-rate", "0")


def measure_sizes(*sizes, order="each in turn"):
    """A batch of 32 does not fit the buffers, but the mean of 32 and 4 does."""
    torch.manual_seed(0)
    layers = [nn.Conv2d(3, 16, 3, padding=1), nn.BatchNorm2d(16), nn.ReLU(), nn.Conv2d(16, 16, 3, padding=1)]
    network = nn.Sequential(*layers, nn.BatchNorm2d(16), nn.ReLU(), nn.Flatten(), nn.Linear(4096, 4))
    optimizer, images, losses = torch.optim.SGD(network.parameters(), 0.0), torch.rand(32, 3, 16, 16), []
    with neurofed.meter(network) as meter:
        for size in sizes:
            losses.append(network(images[:size]).square().sum())
            if order == "each in turn":
                losses.pop().backward()
                optimizer.step()
        for loss in losses:
            loss.backward()
    return meter


@pytest.mark.slow
@pytest.mark.parametrize("order", ["each in turn", "backward passes at the end"])
def test_unequal_batches_cost_what_they_cost_apart_also_in_a_file(order, tmp_path):
    large, small, both = (measure_sizes(*sizes, order=order) for sizes in ([32], [4], [32, 4]))
    both.save(tmp_path / "cost.json")
    assert large.per_example.energy_j > 2 * small.per_example.energy_j
    for result in (both, neurofed.MeteredCost.load(tmp_path / "cost.json")):
        for figure in ("energy_j", "seconds", "dram_bytes"):
            assert getattr(result, figure) == pytest.approx(getattr(large, figure) + getattr(small, figure))
        predictions_j = [x.examples * x.operation_energy.chip_energy_j for x in (result, large, small)]
        assert predictions_j[0] == pytest.approx(sum(predictions_j[1:]))
    printed = CliRunner().invoke(profile, [str(tmp_path / "cost.json"), "--json"], catch_exceptions=False).stdout
    assert json.loads(printed)["batch"] == 32


def test_the_papers_figures_are_those_of_a_forward_pass_also_in_a_report():
    network = build_network()
    meter = measure(network)
    additions = 5 * int(network[:2](INPUTS).round().count_nonzero()) / 4
    expected = {
        "additions": additions,
        "multiply_adds": 6 * 12 * 16,
        "energy_j": 0.9e-12 * additions + 4.6e-12 * 6 * 12 * 16,
        "dense_multiply_adds": 17 * 16,
        "dense_energy_j": 4.6e-12 * 17 * 16,
        "chip_energy_j": meter.prediction.per_example.energy_j,
    }
    expected |= {f"rate_{name}": expected[name] for name in ("additions", "multiply_adds", "energy_j")}
    report = report_data(Snapshot(predictions={"chip": meter.chip, **asdict(meter.operation_energy)}))
    for figures in (*(asdict(x.operation_energy) for x in (meter, meter.training)), report["operation_energy"]):
        assert {name: figures[name] for name in expected} == pytest.approx(expected, rel=1e-6, abs=0)
    for text in (str(meter), meter._repr_html_(), render_html(report)):
        assert "at 0.9 pJ and 4.6 pJ" in text
        assert "figure differs because" in text


def test_the_dense_figure_has_one_time_step_for_any_lengths_and_checkpoints():
    network = build_network()
    with neurofed.meter(network) as meter:
        for steps in (2, 6):
            with meter.batch(examples=4, steps=steps):
                checkpoint(network, INPUTS[:steps], use_reentrant=False).sum().backward()
    assert (meter.operation_energy.multiply_adds, meter.operation_energy.dense_multiply_adds) == (4 * 12 * 16, 17 * 16)


@pytest.mark.slow
def test_a_relu_resnet18_costs_what_papers_quote():
    layers = [nn.Conv2d(3, 64, 7, 2, 3), nn.ReLU(), nn.MaxPool2d(3, 2, 1)]
    before = 64
    for width in (64, 64, 128, 128, 256, 256, 512, 512):
        body = nn.Sequential(
            nn.Conv2d(before, width, 3, width // before, 1), nn.ReLU(), nn.Conv2d(width, width, 3, 1, 1)
        )
        layers += Residual(body, nn.Identity() if width == before else nn.Conv2d(before, width, 1, 2)), nn.ReLU()
        before = width
    network = nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(512, 1000))
    with neurofed.meter(network) as meter, meter.batch(examples=1, steps=1), torch.no_grad():
        network(torch.rand(1, 3, 224, 224))
    papers = meter.operation_energy
    assert papers.multiply_adds == papers.dense_multiply_adds == 1_814_073_344
    assert papers.energy_j == pytest.approx(8.37e-3, rel=0.01)
