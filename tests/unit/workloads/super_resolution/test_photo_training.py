import sys
import tracemalloc
from dataclasses import replace

import numpy as np
import pytest
import torch
from PIL import Image
from safetensors.torch import load_file
from support.device import pretend

from neurofed.errors import ConfigError, DataError
from workloads.super_resolution.__main__ import main, score_method
from workloads.super_resolution.common.muon import Muon
from workloads.super_resolution.distilled.distillation import one_step_enlarger
from workloads.super_resolution.distilled.photo_student import load_student
from workloads.super_resolution.distilled.teacher import load_teacher
from workloads.super_resolution.photos.images import generate_leaves
from workloads.super_resolution.photos.patch_dataset import PatchDataset
from workloads.super_resolution.photos.quality import measure_psnr
from workloads.super_resolution.photos.resize import enlarge, shrink
from workloads.super_resolution.training.loop import TrainingLoop
from workloads.super_resolution.training.objectives import train_student, train_teacher
from workloads.super_resolution.training.recipe import PhotoRecipe

SMALL = {"size": 32, "width": 16, "blocks": 1, "student_width": 16, "student_blocks": 1}
TINY = PhotoRecipe(steps=4, student_steps=4, **SMALL)


def train(folder, progress=lambda *_: None, recipe=TINY, picture=0, device="cpu"):
    album = PatchDataset([generate_leaves(0, picture, 48)], recipe.size, folder)
    train_student(recipe, album, folder, train_teacher(recipe, album, folder, torch.device(device), progress), progress)
    return load_file(folder / "teacher.safetensors"), load_file(folder / "student.safetensors")


@pytest.mark.slow
def test_one_command_trains_a_teacher_and_a_student_that_beat_bicubic(tmp_path, caplog):
    (inner := tmp_path / "photos" / "May").mkdir(parents=True)
    Image.fromarray(generate_leaves(0, 0, 128)).save(inner / "a.PNG")
    (inner / "broken.jpg").write_text("no photo")
    options = [f"--set={key}={value}" for key, value in {**SMALL, "steps": 150, "student_steps": 100}.items()]
    assert main(["train", str(tmp_path), "--images", str(inner.parent), *options]) == 0
    assert "broken.jpg" in caplog.text
    teacher, student = load_teacher(tmp_path / "teacher.safetensors"), load_student(tmp_path / "student.safetensors")
    other = [generate_leaves(0, 1, 96)]
    for network in (one_step_enlarger(teacher), student.enlarge):
        assert score_method(network, other)["psnr-db"] > score_method(None, other)["psnr-db"] + 0.2


@pytest.mark.slow
def test_fine_tuning_teaches_a_student_another_factor(tmp_path, capsys):
    Image.fromarray(generate_leaves(0, 0, 96)).save(tmp_path / "a.png")
    train(tmp_path / "first")
    start, folder = tmp_path / "first" / "student.safetensors", tmp_path / "x2"
    options = [f"--images={tmp_path}", f"--student={start}", "--set=size=32"]
    assert (
        main(
            [
                "fine-tune",
                str(tmp_path / "x4"),
                f"--images={tmp_path}",
                "--set=size=32",
                "--set=steps=2",
                "--set=blocks=1",
            ]
        )
        == 0
    )
    assert main(["fine-tune", str(folder), *options, "--set=scale=2", "--set=steps=100"]) == 0
    original = generate_leaves(0, 1, 96)
    low = shrink(original, 2)
    ours = load_student(folder / "student.safetensors").build_enlarger()(low)
    assert measure_psnr(ours, original) > measure_psnr(enlarge(low, 2), original) + 0.2
    assert main(["fine-tune", str(start.parent), *options]) != 0
    assert "would be replaced" in capsys.readouterr().err


@pytest.mark.slow
def test_a_stopped_training_gives_the_same_weights(tmp_path, monkeypatch):
    def stop(_done, _loss):
        raise InterruptedError

    monkeypatch.setattr(TrainingLoop.run, "__defaults__", (2,))
    for _ in range(3):
        with pytest.raises(InterruptedError):
            train(tmp_path / "stopped", stop)
    torch.testing.assert_close(train(tmp_path / "stopped"), train(tmp_path / "whole"), rtol=0, atol=0)


@pytest.mark.slow
def test_a_training_continues_only_as_it_began(tmp_path):
    train(tmp_path)
    with pytest.raises(ConfigError, match="began with steps=4, got 5"):
        train(tmp_path, recipe=replace(TINY, steps=5))
    with pytest.raises(ConfigError, match="hash of photos"):
        train(tmp_path, picture=1)
    (tmp_path / "teacher-training.safetensors").write_text("cut")
    with pytest.raises(DataError, match="use another folder"):
        train(tmp_path)


@pytest.mark.slow
def test_an_album_keeps_no_pixels_in_memory_and_leaves_no_file(tmp_path):
    tracemalloc.start()
    album = PatchDataset((np.full((300, 400, 3), n, np.uint8) for n in range(100)), 32, tmp_path)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 10 * 300 * 400 * 3
    patches = album.draw(200, np.random.default_rng(0)).reshape(200, -1)
    assert (patches == patches[:, :1]).all()
    assert len(set(patches[:, 0])) > 70
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("shape", [(8, 40), (40, 8)])
def test_muon_keeps_the_singular_vectors_and_levels_the_values(shape):
    u, _, v = torch.linalg.svd(torch.randn(shape, generator=torch.Generator().manual_seed(0)), full_matrices=False)
    weight = torch.zeros(shape)
    weight.grad = u * torch.logspace(-2, 0, 8) @ v
    Muon([weight], 1.0, 0.0).step()
    found = u.T @ weight @ v.T / (-0.2 * 40**0.5)
    torch.testing.assert_close(found, found.diag().diag(), atol=1e-4, rtol=0)
    assert 0.6 < found.diag().min() < found.diag().max() < 1.25


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*copying from a non-meta parameter")
def test_another_device_trains_with_the_same_losses(tmp_path, monkeypatch):
    optimizers = sys.modules[torch.optim.Optimizer.__module__]
    monkeypatch.setattr(optimizers, "_get_fused_kernels_supported_devices", lambda: ["cpu", "meta"])
    here, there = [], []
    train(tmp_path / "cpu", lambda _, loss: here.append(loss))
    with pretend() as gpu:
        train(tmp_path / "gpu", lambda _, loss: there.append(loss), device=gpu)
    assert there == pytest.approx(here, rel=1e-4)
