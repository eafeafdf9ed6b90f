"""The last line of a run names a command that takes its model."""

import shlex
import sys
from pathlib import Path

import click
import numpy as np
import pytest
import torch
from click.testing import CliRunner
from PIL import Image
from support.monitor import numbered
from support.predict import stored_run
from support.scores import scored_run
from support.web import COMPLETED
from torch.utils.data import TensorDataset

import neurofed
from neuro_engine.layers import Readout, SpikingLinear
from neuro_engine.network import SpikingNetwork
from neurofed.api.local_run import LocalRun
from neurofed.cli import cli
from neurofed.cli.live.follow import show_events
from neurofed.cli.local_run import finish_run
from neurofed.cli.options import out_option
from neurofed.local_fleet import LocalData
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import ResultReceived, Snapshot
from workloads import registry


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def finish(spec, *arguments, data=None, exit_code=0):
    """The lines that end the run `r`."""

    @click.command()
    @out_option
    def command(out):
        end = finish_run(LocalRun(spec, (), out, "r", False, data), Snapshot(exit_code=exit_code), (), as_json=False)
        click.echo(end.next_steps, nl=False)

    return CliRunner().invoke(command, arguments, catch_exceptions=False).stdout.splitlines()


@pytest.mark.parametrize(
    ("workload", "command"),
    [
        ("super-resolution", "upscale IMAGE_OR_FOLDER"),
        ("interpolation", "predict IMAGE_OR_FOLDER"),
        ("video-captioning", "caption VIDEO"),
        *((name, "predict FILE_OR_FOLDER") for name in ("changing-world", "image-classification", "tclsta")),
    ],
)
def test_the_last_line_names_the_command_of_the_workload(workload, command):
    spec, use = RunSpec(workload=workload), f"to use the model: neurofed {command} --run r"
    report, last = finish(spec, data=LocalData("mine", Path("parts")))
    assert report.startswith("report: ")
    assert last == f"next, {use}"
    _, own_files, last = finish(spec)
    assert own_files.startswith("next, to train on your own files: ")
    assert last == f"or, {use}"


@pytest.mark.slow
@pytest.mark.parametrize("workload", ["super-resolution", "interpolation", "image-classification"])
def test_the_command_works_as_it_is_printed(workload):
    spec = neurofed.run_spec(workload, preset="tiny")
    stored_run(Path("my runs"), "r", spec)
    Image.fromarray(np.random.default_rng(0).integers(256, size=(16, 16, 3), dtype=np.uint8)).save("photo.png")
    name, _, *options = shlex.split(finish(spec, "--out", "my runs")[-1].partition("neurofed ")[2])
    done = CliRunner().invoke(cli, [name, "photo.png", *options], catch_exceptions=False)
    assert done.exit_code == 0, done.output


@pytest.mark.slow
@pytest.mark.parametrize("collate", [None, torch.utils.data.default_collate])
def test_a_plugin_gets_a_command_only_if_its_model_reads_files(collate):
    module = SpikingNetwork({"hidden": SpikingLinear(6, 8), "out": Readout(8, 3)})
    data = TensorDataset(torch.ones(9, 6), torch.arange(9) % 3)
    workload = neurofed.define_workload(module, data, data, collate=collate, steps=4, name="mine")
    spec = RunSpec(workload="mine", preset=next(iter(workload.presets)))
    with registry.provide(workload):
        stored_run(Path("runs"), "r", spec)
        last = finish(spec)[-1]
    assert ("to train on your own files" if collate else "neurofed predict FILE_OR_FOLDER --run r") in last


@pytest.mark.slow
def test_the_demos_command_needs_neither_pyav_nor_the_path(monkeypatch):
    spec = neurofed.run_spec("video-classification", preset="tiny")
    stored_run(Path("my runs"), "r", spec)
    monkeypatch.setitem(sys.modules, "av", None)
    with monkeypatch.context() as patch:
        patch.setenv("PATH", "nowhere")
        program, *arguments = shlex.split(finish(spec, "--out", "my runs")[-1].partition(": ")[2])
    assert Path(program) == Path(sys.executable).with_name("neurofed")
    done = CliRunner().invoke(cli, arguments, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    assert "warning" not in done.output
    Image.new("L", (16, 16)).save(arguments[1], "PNG")
    assert "expected 4 frames of 16x16 pixels, got 1" in CliRunner().invoke(cli, arguments).output


@pytest.mark.parametrize("is_terminal", [False, True])
def test_the_demo_ends_in_15_lines_without_a_warning(capsys, monkeypatch, is_terminal):
    for name, value in {"TTY_COMPATIBLE": str(int(is_terminal)), "TERM": "xterm", "COLUMNS": "80"}.items():
        monkeypatch.setenv(name, value)
    correct = (75, 108, 148, 175, 185, 201, 208, 216, 220, 221)  # the demo's curve
    events = scored_run(*([[n, 240 - n], [240 - n, n]] for n in correct), allowed=(True,))
    for event in events:
        if isinstance(event, ResultReceived):
            event.metrics["energy-j"] = 0.03
    show_events(numbered(*events, COMPLETED), Snapshot())
    printed = click.unstyle(capsys.readouterr().out).splitlines()
    last = max(n for n, line in enumerate(printed) if line.strip().startswith("10 " if is_terminal else "round 10/"))
    Path("runs/r").mkdir(parents=True)
    lines = [*printed[last + 1 :], *finish(neurofed.run_spec("video-classification")), "make's hint about the PATH"]
    assert len(lines) <= 15
    assert "warning" not in "".join(lines)


def test_a_failed_run_ends_with_its_report():
    (line,) = finish(RunSpec(workload="super-resolution"), exit_code=1)
    assert line.startswith("report: ")
