"""A run's stored step: its pictures, `neurofed profile RUN`, and the densities for `claims`."""

import html
import json
import re
from xml.etree import ElementTree

import pytest
from click.testing import CliRunner
from support.steps import list_step_metrics, write_run_with_step
from support.web import Run

from neuro_engine.chip import Chip
from neuro_engine.cost.networks import network
from neuro_engine.cost.sparsity import Sparsity
from neuro_engine.pictures.canvas import format_percent
from neuro_engine.pictures.energy import draw_energy, split_energy
from neuro_engine.pictures.mesh import MAX_CORES, draw_mesh
from neuro_engine.studies.bottleneck import describe_bottleneck
from neuro_engine.studies.profile import profile
from neurofed.cli.hardware import commands
from neurofed.errors import ConfigError
from neurofed.events.log import fold_log
from neurofed.report import encode_json, render_html, report_data
from neurofed.report.step import draw_step
from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.control_pb2 import RunSpec

BANDWIDTH = "dram.bandwidth_bytes_per_s"
METRICS = list_step_metrics()
CHIP = Chip.load("core20_28nm")


def read_report(folder):
    return json.loads(encode_json(report_data(fold_log(folder / "events.jsonl"))))


def count_cores(drawing):
    return sum(node.get("class") == "core" for node in ElementTree.fromstring(drawing.to_svg()).iter())


@pytest.mark.slow
def test_a_report_draws_its_step_from_its_json(tmp_path):
    report = read_report(write_run_with_step(tmp_path, "one", METRICS))
    about, (mesh, energy, timeline), bottleneck = draw_step(report["step"])
    assert "8 examples on core20_28nm" in about
    assert [count_cores(drawing) for drawing in mesh.drawings.values()] == [20, 20]
    assert all("saved by zeros" in drawing.to_svg() for drawing in energy.drawings.values())
    assert all(
        "the DRAM" in drawing.to_svg() and "micro-batches" in drawing.to_svg() for drawing in timeline.drawings.values()
    )
    assert timeline.drawings["large-screen"].to_svg() in render_html(report)
    assert "the speed" in bottleneck
    assert bottleneck in render_html(report)


@pytest.mark.parametrize(("factor", "limit"), [(1e-3, "The DRAM limits"), (1e3, "The mesh limits")])
def test_the_sentence_names_the_busiest_part_and_the_largest_energy_of_the_pictures(factor, limit):
    chip = CHIP.override({BANDWIDTH: CHIP.values[BANDWIDTH] * factor})
    step = profile(network("conv3"), chip, 4)
    sentence = describe_bottleneck(step)
    assert sentence.startswith(limit)
    busy = max(step.schedule.dram_busy, *step.schedule.link_busy.values())
    assert f"is busy {100 * busy / step.schedule.cycles:.0f} %" in sentence
    mesh = draw_mesh(step, 570).to_svg()
    assert f">busy {format_percent(step.schedule.dram_busy / step.schedule.cycles)}<" in html.unescape(mesh)
    assert all(name in mesh for name in ("forward propagation (FP)", "back-propagation (BP)", "weight gradient (WG)"))
    share = re.search(r"energy, (\d+ %), goes", sentence)[1]
    drawn = re.findall(r">(?:FP|BP|WG|DRAM|[Uu]pdate) (\d+) %<", draw_energy(split_energy(step), 570).to_svg())
    assert share == f"{max(map(int, drawn))} %"


@pytest.mark.parametrize(
    ("metrics", "chip", "reason"),
    [
        ({}, "core20_28nm", "has not stored"),
        (METRICS, "my_chip.toml", "--chip FILE"),
        ({**METRICS, "step/conv1/kernel": 1e9}, "core20_28nm", "kernel: expected a number from 0 to 64"),
        ({**METRICS, "step/conv1/groups": 0}, "core20_28nm", "at least 1"),
        ({**METRICS, "step/conv1/spike_rate": 2}, "core20_28nm", "a fraction"),
        ({**METRICS, "step/conv1/passes": -1}, "core20_28nm", "passes"),
        ({**METRICS, "step/batch": 0}, "core20_28nm", "batch of at least 1"),
        ({"step/batch": 1}, "core20_28nm", "no layers"),
    ],
)
def test_a_step_that_cannot_be_drawn_leaves_the_loads_and_says_why(tmp_path, metrics, chip, reason):
    about, (loads,), _ = draw_step(read_report(write_run_with_step(tmp_path, "one", metrics, chip))["step"])
    assert reason in about
    assert all("50 %" in drawing.to_svg() for drawing in loads.drawings.values())


@pytest.mark.parametrize("cores", [1, 7, 64, MAX_CORES + 1])
def test_the_mesh_has_every_core(cores):
    step = profile(network("nmnist"), CHIP.override({"cores.count": cores}), 1)
    assert count_cores(draw_mesh(step, 330)) == min(cores, MAX_CORES)


def test_used_and_saved_energy_are_that_of_a_step_without_zeros():
    sparse, dense = (profile(network("conv3"), CHIP, 1, given) for given in (None, Sparsity(1.0, 1.0)))
    layers = split_energy(sparse).values()
    saved, whole = sum(parts["saved by zeros"] for parts in layers), sum(sum(parts.values()) for parts in layers)
    assert whole - saved == pytest.approx(sparse.cost.energy_j)
    assert whole == pytest.approx(dense.cost.energy_j, rel=0.01)  # the transfers differ


@pytest.mark.slow
def test_profile_takes_a_run_with_its_chip_and_densities(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    metrics = {**METRICS, "step/conv1/surrogate_density": 0.25}
    folder = write_run_with_step(tmp_path / "runs", "one", metrics, "vcu128")
    by_name, elsewhere = (
        json.loads(CliRunner().invoke(commands.profile, [*arguments, "--json"]).output)
        for arguments in (["one"], [str(folder), "--chip", "single_core", "--batch", "2"])
    )
    assert [(data["chip"], data["batch"]) for data in (by_name, elsewhere)] == [("vcu128", 8), ("single_core", 2)]
    assert by_name["sparsity"]["origin"] == "measured: round 1 of the run one"
    backward = {row["layer"]: row["executed_ops"] for row in by_name["layers"] if row["engine"] == "bp"}
    whole = profile(network("conv3"), CHIP, 8).cost.layers
    assert backward["conv2"] == pytest.approx(0.25 * whole["conv2", "bp"].executed_ops, rel=1e-4)
    assert backward["conv3"] == pytest.approx(whole["conv3", "bp"].executed_ops, rel=1e-4)


@pytest.mark.parametrize(
    ("metrics", "chip", "options", "text"),
    [
        ({}, "vcu128", [], "Use `neurofed profile workload:w --preset small`"),
        ({"spike-rate/conv1": 0.1}, "vcu128", [], "--preset small --sparsity "),
        (METRICS, "mine", [], "--chip FILE"),
        (METRICS, "vcu128", ["--steps", "2"], "--steps cannot change"),
    ],
)
def test_profile_says_what_a_run_lacks(tmp_path, metrics, chip, options, text):
    folder = write_run_with_step(tmp_path, "one", metrics, chip)
    error = CliRunner().invoke(commands.profile, [str(folder), *options]).exception
    assert isinstance(error, ConfigError)
    assert text in str(error)


@pytest.mark.parametrize(
    ("events", "text"),
    [
        ([m.RunPlanned(start="sums", rounds=0)], "Profile a run with --preset fine-tuned"),
        ([m.RunPlanned(start="sums", rounds=2)], "it has trained no round"),
        ([m.RoundStarted(round=1, workers=["a"])], "it has trained no round"),
        ([m.RoundStarted(round=1, workers=["a"]), m.RoundAggregated(round=1, updates=1)], "a new run with --rounds 1"),
    ],
)
def test_profile_advises_no_command_that_fails_on_private_data(tmp_path, events, text):
    run = Run(tmp_path / "one")
    for event in (m.RunSubmitted(run_id="one", spec=RunSpec(workload="tclsta", preset="fused", data="own")), *events):
        run.log.emit(event)
    run.log.close()
    assert text in str(CliRunner().invoke(commands.profile, [str(run.folder)]).exception)
