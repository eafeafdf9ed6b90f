"""The preset `photos`: what it trains on, what its scores are compared with, and the runs of earlier versions."""

from pathlib import Path

import numpy as np
import pytest
import torch
from click.testing import CliRunner
from PIL import Image, ImageDraw, ImageFont

import neurofed
from neurofed.cli import cli
from neurofed.events.fold import fold_all
from neurofed.storage import state_file
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import Event, RunSubmitted
from neurofed.version import __version__
from workloads import registry
from workloads.own_data import OwnData, list_examples
from workloads.prediction import model_file
from workloads.readers.images import to_bytes
from workloads.super_resolution import WORKLOAD
from workloads.super_resolution.distilled.task import SuperResolution
from workloads.super_resolution.photos.latent import to_image
from workloads.super_resolution.photos.patches import downsample_bicubic
from workloads.super_resolution.photos.upsampling import upsample_to_latent


def write_page(path, shift=0, side=64):
    page = Image.new("RGB", (side, side), "white")
    ImageDraw.Draw(page).multiline_text((-shift, 0), "spikes\nlearn", "black", ImageFont.load_default(24))
    path.parent.mkdir(parents=True, exist_ok=True)
    page.save(path)
    path.write_bytes(path.read_bytes() + bytes(path))  # a copy of a training file is not tested on
    return np.asarray(page)


def prepare(folder, **settings):
    task = SuperResolution(WORKLOAD.settings("photos", {"data": "own", **settings}), 0)
    task.use_own_data(OwnData(folder, list_examples(folder, task.settings.takes)))
    return task


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "runs"), [({}, False), ({"regression": "1"}, True), ({"distillation": "1"}, True)], ids=str
)
def test_the_teacher_runs_only_for_a_loss_that_uses_it(tmp_path, settings, runs):
    for split in ("train", "test"):
        write_page(tmp_path / split / "page.png", side=32)
    task, calls = prepare(tmp_path, size="32", **settings), []
    for module in task.teacher.modules():
        module.register_forward_hook(lambda *_: calls.append(1))
    model = task.build_model()
    training = task.start_round(model, 0, 1, 1)
    for batch in training.batches:
        training.loss(model(batch.inputs), batch.targets)
    assert ("psnr-db/teacher" in task.evaluate(model)) == runs
    assert bool(calls) == runs


def test_patches_are_upright_and_a_small_image_is_mirrored(tmp_path):
    page = write_page(tmp_path / "train" / "page.png")
    for batch in prepare(tmp_path).train_batches(0, 1, 1, 0):
        patch = to_bytes(to_image(batch.targets[:, 1]))
        assert np.array_equal(patch[:64, :64], page)
        assert np.array_equal(patch[64:, :64], page[:31:-1])


@pytest.mark.slow
def test_without_the_teacher_each_round_cuts_other_patches_of_shared_images():
    task = SuperResolution(WORKLOAD.settings("photos", {"data": "leaves", "images": "1", "patches": "1"}), 0)
    first, again, second = (next(task.train_batches(0, 1, number, 0)).targets[:, 1] for number in (1, 1, 2))
    assert torch.equal(first, again)
    assert not torch.equal(first, second)


@pytest.mark.slow
def test_some_training_patches_are_noisy_jpegs_and_no_test_image_is(tmp_path):
    for split in ("train", "test"):
        page = write_page(tmp_path / split / "page.png")
    task, clean = prepare(tmp_path, size="64", own_patches="100"), upsample_to_latent([downsample_bicubic(page)])
    degraded = [not torch.equal(batch.targets[:, 2], clean) for batch in task.train_batches(0, 1, 1, 0)]
    assert 15 < sum(degraded) < 35
    model = task.build_model()
    assert task.evaluate(model) == prepare(tmp_path, degradation="clean").evaluate(model)


@pytest.mark.slow
def test_a_run_beats_the_shipped_student_and_says_so(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for index, name in enumerate(("worker-0/train", "worker-1/train", "worker-0/test", "worker-1/test", "test")):
        write_page(Path("parts", name, "page.png"), shift=4 * (index % 2))

    def command(line):
        done = CliRunner().invoke(cli, line.split(), catch_exceptions=False)
        assert done.exit_code == 0, done.output
        return done.output

    printed = command(
        "simulate --workload super-resolution --preset photos --data pages=parts --clients 2 --processes 1 "
        "--rounds 2 --run-id r --set workload.size=64 --set workload.own_patches=8"
    )
    run = neurofed.open_run("r")
    first, last = run.report["initial"]["metrics"], run.report["final"]["metrics"]
    assert first["psnr-db"] < first["psnr-db/shipped"] == last["psnr-db/shipped"], "it is the default network's"
    assert last["psnr-db"] > last["psnr-db/shipped"] + 0.5
    references = f"bicubic {last['psnr-db/bicubic']:.2f} dB, shipped {last['psnr-db/shipped']:.2f} dB"
    assert references in printed
    assert references in Path("runs/r/report.html").read_text()
    assert f"shipped model {last['psnr-db/shipped']:.2f} dB" in command("evaluate parts/test --run r")

    command("export r --model model.safetensors")
    arrays, facts = state_file.read(Path("model.safetensors"))
    del facts["settings"]["optimizer"]
    state_file.write(Path("old.safetensors"), arrays, {**facts, "neurofed": "0.2.0.dev0"})
    assert model_file.read(Path("old.safetensors")).settings.optimizer == "adam"


def test_a_run_of_an_earlier_version_keeps_its_settings():
    def resolve(version):
        spec = RunSpec(workload="super-resolution", preset="photos", settings={"batch-size": "3"})
        submitted = Event(seq=1, run_submitted=RunSubmitted(spec=spec, version=version))
        return registry.read_settings(fold_all([submitted]).spec)

    old = resolve("0.2.0.dev0+g56632f8")
    assert (old.optimizer, old.lr, old.regression, old.truth, old.batch_size) == ("adam", 1e-4, 1, 1, 3)
    assert old.psnr == 0
    assert (old.degradation, old.augment, old.size, old.patches, old.own_patches) == ("clean", True, 64, 64, 8)
    assert resolve(__version__) == WORKLOAD.settings("photos", {"batch_size": "3"})
