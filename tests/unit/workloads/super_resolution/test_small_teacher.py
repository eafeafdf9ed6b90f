from __future__ import annotations

import dataclasses
import json
from pathlib import Path

import numpy as np
import pytest
import torch
from safetensors import safe_open
from support.distillation import DistillationSettings, distil
from support.places import data_folder

from neurofed.errors import ConfigError
from workloads.super_resolution.__main__ import main, score_method
from workloads.super_resolution.distilled.diffusion import sample_one_step
from workloads.super_resolution.distilled.distillation import make_targets, multi_step_enlarger, one_step_enlarger
from workloads.super_resolution.distilled.losses import LossWeights, regression_loss
from workloads.super_resolution.distilled.teacher import load_teacher
from workloads.super_resolution.distilled.unet import UNet
from workloads.super_resolution.photos.images import generate_leaves, iter_folder
from workloads.super_resolution.training.small_teacher import SmallTeacherRecipe, SmallTeacherTrainer, make_patch_pool

SET5 = data_folder() / "sr" / "Set5"
SHORT = SmallTeacherRecipe(steps=6, batch=4, patches=8, leaves=8, size=16, width=8, warm_up=2, seed=3)


def sources() -> list[tuple[str, np.ndarray]]:
    return [("leaves", generate_leaves(1, 0, 48)), ("too small", np.zeros((8, 8, 3), np.uint8))]


def weights(network: UNet) -> torch.Tensor:
    return torch.cat([p.flatten() for p in network.parameters()])


def silent(_done: int, _loss: float, _teacher: UNet) -> None:
    """Nobody watches."""


@pytest.mark.slow
def test_a_stopped_training_ends_with_the_same_teacher(tmp_path: Path) -> None:
    truth, y = make_patch_pool(SHORT, sources())
    assert truth.shape == y.shape == (16, 48, 4, 4)
    whole = SmallTeacherTrainer(SHORT, truth, y).run(None, silent)

    def stop(done: int, _loss: float, _teacher: UNet) -> None:
        if done == 4:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        SmallTeacherTrainer(SHORT, truth, y).run(tmp_path, stop, every=2)
    resumed = SmallTeacherTrainer(SHORT, truth, y)
    seen: list[int] = []
    assert torch.equal(weights(resumed.run(tmp_path, lambda done, *_: seen.append(done), every=2)), weights(whole))
    assert seen == [6]
    for other in ({"seed": 4}, {"steps": 8}):
        with pytest.raises(ConfigError, match=r"this training began with .*, got \d: use another folder"):
            SmallTeacherTrainer(dataclasses.replace(SHORT, **other), truth, y).run(tmp_path, silent)


@pytest.mark.slow
def test_training_lowers_the_loss() -> None:
    recipe = dataclasses.replace(SHORT, steps=60, batch=8, lr=3e-3)
    teaching = SmallTeacherTrainer(recipe, *make_patch_pool(recipe, sources()))
    losses = [teaching.step() for _ in range(60)]
    assert np.mean(losses[-15:]) < np.mean(losses[:15])


@pytest.mark.slow
def test_distillation_makes_one_call_of_many(teacher: UNet) -> None:
    truth, y = make_patch_pool(SHORT, sources())
    learned_from = make_targets(teacher, truth, y, 0)
    terms = LossWeights(distillation=0.0, adversarial=0.0)
    told: list[int] = []
    schedule = DistillationSettings(steps=60, batch=8, lr=1e-2)
    student = distil(teacher, learned_from, terms, schedule, lambda done, _: told.append(done))
    last = teacher.process.last(len(y))

    def distance(network: UNet) -> float:
        return regression_loss(network(learned_from.start, y, last), learned_from.teacher).item()

    assert distance(student) < 0.7 * distance(teacher)
    assert told == list(range(1, 61))
    assert torch.equal(weights(distil(teacher, learned_from, terms, schedule)), weights(student))
    calls: list[int] = []
    student.register_forward_hook(lambda *_: calls.append(1))
    teacher.register_forward_hook(lambda *_: calls.append(15))
    noise = torch.zeros_like(y[:1])
    assert torch.equal(
        one_step_enlarger(student)(noise, y[:1]), sample_one_step(student, student.process, y[:1], noise)
    )
    assert calls == [1, 1]
    calls.clear()
    multi_step_enlarger(teacher)(noise, y[:1])
    assert len(calls) == teacher.process.steps


@pytest.mark.slow
@pytest.mark.skipif(not SET5.is_dir(), reason="needs the images of Set5 in NEUROFED_DATA")
def test_the_shipped_small_teacher_beats_bicubic_on_crops_of_set5() -> None:
    crops = [image[96:160, 96:160] for _, image in iter_folder(SET5)]
    teacher = score_method(multi_step_enlarger(load_teacher()), crops)
    bicubic = score_method(None, crops)
    assert teacher["psnr-db"] >= bicubic["psnr-db"] + 0.5


@pytest.mark.slow
def test_every_term_can_be_distilled_with(teacher: UNet) -> None:
    truth, y = make_patch_pool(SHORT, sources())
    learned_from = make_targets(teacher, truth, y, 0)
    everything = LossWeights(truth=0.1, adversarial=0.1, inverse=1.0, consistency=1.0)
    student = distil(teacher, learned_from, everything, DistillationSettings(steps=2, batch=4))
    assert torch.isfinite(weights(student)).all()
    assert not torch.equal(weights(student), weights(teacher))


@pytest.mark.slow
def test_the_command_trains_and_measures(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    pillow = pytest.importorskip("PIL.Image")
    folder = tmp_path / "images"
    folder.mkdir()
    pillow.fromarray(generate_leaves(1, 0, 50)).save(folder / "one.png")
    small = ["steps=2", "batch=2", "patches=4", "leaves=0", "size=16", "width=8"]
    options = [part for pair in small for part in ("--set", pair)]
    assert main(["train", str(tmp_path / "made"), "--images", str(folder), *options]) == 0
    path = tmp_path / "made" / "teacher.safetensors"
    assert load_teacher(path).width == 8
    assert json.loads(safe_open(path, framework="pt").metadata()["about"])["steps_done"] == 2
    assert "2 of 2 steps" in capsys.readouterr().err
    trained = weights(load_teacher(path))
    again = ["--set", "kappa=0.3", "--set", "temperature=0"]
    assert main(["train", str(tmp_path / "made"), "--images", str(folder), *options, *again]) == 0
    assert "steps" not in capsys.readouterr().err, "what is chosen afterwards trains nothing anew"
    assert torch.equal(weights(load_teacher(path)), trained)
    assert (load_teacher(path).process.kappa, load_teacher(path).process.temperature) == (0.3, 0.0)
    assert main(["measure", str(folder), "--teacher", str(path)]) == 0
    rows = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [row["method"] for row in rows] == ["bicubic", "teacher, 15 steps", "teacher, one naive step"]
    assert main(["train", str(tmp_path), "--set", "steps=none"]) == 10
    assert main(["measure", str(tmp_path / "absent")]) == 10
    assert "is not a folder of images" in capsys.readouterr().err
    pillow.new("RGB", (16, 16)).save(folder / "icon.png")
    assert main(["measure", str(folder)]) == 10
    assert "icon: expected a test image of at least 32x32 pixels, got 16x16" in capsys.readouterr().err
