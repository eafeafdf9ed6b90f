"""What a run shows and recommends, and the preset of a command that names none."""

import json

import click
import numpy as np
import pytest
from click.testing import CliRunner
from support.folders import write_image, write_image_pair, write_parts

import neurofed
from neurofed.cli import cli
from neurofed.cli.data.choice import choose_demo_preset
from workloads.super_resolution.photos.pages import generate_page

SHORT = ["--workload", "super-resolution", "--clients", "2", "--processes", "1", "--rounds", "1", "--local-steps", "2"]


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def simulate(*options):
    done = CliRunner().invoke(cli, ["simulate", *SHORT, "--run-id", "r", *options], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.stdout, neurofed.open_run("runs/r")


@pytest.mark.parametrize(
    ("arguments", "preset"),
    [
        ([], "text"),
        (["--rounds", "3", "--strategy", "fedadam", "--set", "strategy.lr=0.1"], "text"),
        (["--preset", "small"], None),
        (["--set", "workload.width=16"], None),
        (["--initial", "earlier"], None),
        (["--data", "camera"], None),
        (["--workload", "tclsta"], None),
    ],
)
def test_only_a_command_that_chooses_nothing_gets_the_demo(arguments, preset):
    submit = cli.get_command(click.Context(cli), "submit")
    with submit.make_context("submit", ["--workload", "super-resolution", *arguments]) as context:
        assert choose_demo_preset(context.params).get("preset") == preset


def test_a_page_depends_only_on_its_seed_and_number():
    page = generate_page(0, 1, 64)
    np.testing.assert_array_equal(page, generate_page(0, 1, 64))
    assert (page != generate_page(0, 2, 64)).any()
    assert 0.05 < (page.mean(2) < 128).mean() < 0.5, "the share of ink"


@pytest.mark.slow
def test_the_demo_beats_the_shipped_network_and_says_what_its_model_is_for():
    printed, run = simulate("--local-steps", "10")
    scores = run.report["final"]["metrics"]
    assert scores["psnr-db"] > scores["psnr-db/shipped"] + 0.3
    assert "to use the model for images of text: neurofed upscale IMAGE_OR_FOLDER --run r" in printed
    assert not run.report["warnings"]


@pytest.mark.slow
def test_a_model_below_the_shipped_network_is_not_recommended():
    printed, run = simulate("--preset", "tiny")
    assert f"shipped {run.report['final']['metrics']['psnr-db/shipped']:.2f} dB" in printed
    assert "--run r" not in printed + json.dumps(run.report["summary"]["next_step"])
    assert printed.endswith("which is better than this model: neurofed upscale IMAGE_OR_FOLDER\n")


@pytest.mark.slow
@pytest.mark.parametrize("write", [write_image, write_image_pair])
def test_the_report_of_local_data_has_only_held_out_crops(write, tmp_path):
    write_parts(tmp_path / "parts", write, [4, 4])
    printed, run = simulate("--preset", "fast", "--data", "parts", "--set", "workload.size=32")
    captions = [sample["caption"] for sample in run.report["samples"]]
    held_out = [f"worker-{worker}/{name}" for worker in (0, 1) for name in ("left/0", "right/1")]
    assert sorted(caption.partition(":")[0] for caption in captions) == held_out
    assert all("shipped" in caption and "ours" in caption for caption in captions)
    assert (run.folder / "report.html").read_text().count("data:image/") >= 4
    assert "neurofed evaluate FOLDER --run r --html" in " ".join(printed.split())
