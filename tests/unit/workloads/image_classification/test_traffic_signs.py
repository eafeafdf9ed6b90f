"""The preset `traffic-signs`: its augmentation, its input, its chip, and what it trains."""

import json

import numpy as np
import pytest
import torch
from click.testing import CliRunner
from support.pictures import pictures

import neurofed
from neuro_engine.layers import SpikingLayer
from neurofed.cli import cli
from neurofed.errors import ConfigError
from neurofed.options import spec
from server.web.submission import read_spec
from workloads.data.distortion import distort, normalize_contrast
from workloads.image_classification import WORKLOAD
from workloads.task import RoundContext

PRESET = {"workload": "image-classification", "preset": "traffic-signs"}


def draw_left_square(count):
    pixels = np.full((count, 32, 32, 3), 20, np.uint8)
    pixels[:, 12:20, 5:13] = 120
    return pixels


def find_columns_of_squares(pixels):
    return pixels.astype(float).sum((1, 3)).argmax(1)


def test_each_image_is_distorted_in_its_own_way_and_the_same_by_the_same_seed():
    pixels = draw_left_square(8)
    first, second = (distort(pixels, np.random.default_rng(1), mirror=False) for _ in range(2))
    assert (first.shape, first.dtype) == (pixels.shape, np.uint8)
    assert np.array_equal(first, second)
    assert len({image.tobytes() for image in first}) == 8
    assert np.array_equal(pixels, draw_left_square(8))


def test_left_stays_left_unless_images_are_mirrored():
    kept, mirrored = (
        find_columns_of_squares(distort(draw_left_square(100), np.random.default_rng(0), mirror=mirror))
        for mirror in (False, True)
    )
    assert kept.max() < 18
    assert 30 < (mirrored >= 16).sum() < 70


def test_a_pattern_looks_alike_in_light_and_in_shadow():
    pattern = torch.tensor(np.random.default_rng(0).uniform(40, 200, (1, 1, 32, 32))).float().repeat(1, 3, 1, 1)
    shaded = pattern * torch.linspace(0.2, 1, 32)

    def correlate(a, b):
        return torch.corrcoef(torch.stack([a.flatten(), b.flatten()]))[0, 1]

    assert correlate(pattern, shaded) < 0.7
    assert correlate(normalize_contrast(pattern), normalize_contrast(shaded)) > 0.95


def test_a_plain_image_stays_plain():
    assert normalize_contrast(torch.full((1, 3, 32, 32), 255.0)).abs().max() < 1e-3


def test_the_input_of_an_image_does_not_depend_on_its_batch():
    images = torch.rand(3, 3, 16, 16, generator=torch.Generator().manual_seed(0)) * 255
    torch.testing.assert_close(normalize_contrast(images)[:1], normalize_contrast(images[:1]))


@pytest.mark.slow
def test_the_preset_trains_all_layers_of_a_network_with_binary_spikes_in_fp16():
    task = WORKLOAD.prepare(WORKLOAD.settings("traffic-signs", {"data": "digits", "partition": "iid"}), 0)
    model = task.build_model()
    task.calibrate(model)
    layers = [module for module in model.modules() if isinstance(module, SpikingLayer)]
    spikes = []
    for layer in layers:
        layer.register_forward_hook(lambda _layer, _inputs, output: spikes.append(output.detach().unique().tolist()))
    batch = task.collate(task.data.train.read(range(8)), np.random.default_rng(0))
    task.loss(model(batch.inputs), batch.targets).backward()
    assert task.precision == "fp16"
    assert spikes == [[0, 1]] * 4
    assert all(parameter.grad.abs().max() > 0 for parameter in model.parameters())


@pytest.mark.slow
def test_labels_are_smoothed_only_in_training_and_not_with_balanced_classes():
    task = WORKLOAD.prepare(WORKLOAD.settings("tiny", {"label_smoothing": "0.2"}), 0)
    logits, targets = torch.tensor([[0.75, 0.25]]).log(), torch.tensor([0])
    smoothed = task.create_loss(task.build_model(), RoundContext(0))(logits, targets)
    assert float(smoothed) == pytest.approx(-0.9 * np.log(0.75) - 0.1 * np.log(0.25))
    assert float(task.loss(logits, targets)) == pytest.approx(-np.log(0.75))
    with pytest.raises(ConfigError, match=r"set workload\.label_smoothing=0"):
        WORKLOAD.settings("traffic-signs", {"balance_classes": "true"})


def test_runs_of_the_preset_emulate_the_published_board_unless_they_name_a_chip():
    assert neurofed.run_spec(**PRESET).chip == read_spec(json.dumps(PRESET).encode()).chip == "vcu128"
    for chip in (spec.DEFAULT_CHIP, ""):
        assert neurofed.run_spec(**PRESET, chip=chip).chip == chip
        assert read_spec(json.dumps({**PRESET, "chip": chip}).encode()).chip == chip
    assert neurofed.run_spec("image-classification").chip == spec.DEFAULT_CHIP
    assert neurofed.run_spec("only-on-the-aggregator").chip == spec.DEFAULT_CHIP


@pytest.mark.slow
@pytest.mark.parametrize(("options", "chip"), [((), "vcu128"), (("--chip", spec.DEFAULT_CHIP), spec.DEFAULT_CHIP)])
def test_a_run_of_the_preset_reports_the_cost_on_its_chip(tmp_path, options, chip):
    pictures(tmp_path / "parts/worker-0", "blue green", 10)
    command = [f"--{name}={value}" for name, value in PRESET.items()]
    command += [f"--data=signs={tmp_path / 'parts'}", f"--out={tmp_path}", "--run-id=r", "--workers=1", "--rounds=1"]
    done = CliRunner().invoke(cli, ["simulate", *command, *options], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    report = json.loads((tmp_path / "r/report.json").read_text())
    assert report["chips"] == [chip]
    assert report["rounds"][0]["energy_j"] > 0
