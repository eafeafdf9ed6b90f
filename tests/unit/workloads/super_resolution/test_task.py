from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch

from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neurofed.errors import ConfigError
from workloads import registry
from workloads.samples import MAX_CAPTION_CHARS, MAX_PICTURE_BYTES, ShowsSamples, png
from workloads.super_resolution import WORKLOAD
from workloads.super_resolution.common.base_task import GAIN, PSNR
from workloads.super_resolution.distilled.model import Student
from workloads.super_resolution.distilled.task import SuperResolution
from workloads.super_resolution.distilled.teacher import save_teacher
from workloads.super_resolution.distilled.unet import UNet
from workloads.training.parameters import state_arrays


def make(checkpoint: Path, seed: int = 0, preset: str = "tiny", **settings: object) -> SuperResolution:
    overrides = {key: str(value) for key, value in settings.items()}
    return SuperResolution(WORKLOAD.settings(preset, {"teacher": str(checkpoint), **overrides}), seed)


def trained(task: SuperResolution, rounds: int = 1) -> tuple[Student, list[float]]:
    model = task.build_model()
    task.calibrate(model)
    group = CoreGroup(model, Chip.load("core20_28nm"), tracing=False, precision=task.precision)
    losses = []
    for number in range(1, rounds + 1):
        optimizer = task.optimizer(model)
        for batch in task.train_batches(0, 1, number, 0):
            losses.append(group.train_step(batch.inputs, batch.targets, task.loss, optimizer).loss)
    return model, losses


def test_it_is_installed_and_its_default_is_small() -> None:
    workload = registry.load("super-resolution")
    assert workload.name == "super-resolution"
    assert {"small", "tiny"} <= workload.presets.keys()


@pytest.mark.slow
def test_the_model_is_equal_at_every_call_and_holds_no_teacher(checkpoint: Path) -> None:
    task = make(checkpoint, adversarial=0.1)
    one, other = (state_arrays(task.build_model()) for _ in range(2))
    assert all(np.array_equal(one[name], other[name]) for name in one)
    kinds = {name.split(".")[0] for name in one}
    assert kinds == {"layers", "discriminator", "hints"}
    plain = state_arrays(make(checkpoint, hints=0.0).build_model())
    assert {name.split(".")[0] for name in plain} == {"layers"}
    assert all(np.array_equal(plain[name], one[name]) for name in plain), "what is switched changes no other part"


@pytest.mark.slow
def test_batches_depend_on_their_arguments_alone(checkpoint: Path) -> None:
    first, second = (list(make(checkpoint).train_batches(1, 2, 3, 0)) for _ in range(2))
    other = list(make(checkpoint).train_batches(1, 2, 4, 0))
    assert sum(batch.size for batch in first) == make(checkpoint).partition_sizes(2)[1]
    for a, b in zip(first, second, strict=True):
        assert torch.equal(a.inputs, b.inputs)
        assert torch.equal(a.targets, b.targets)
    assert not torch.equal(first[0].targets, other[0].targets)
    inputs, targets = first[0].inputs, first[0].targets
    assert inputs.shape[0] == 2
    assert inputs.stride(0) == 0, "direct current: one memory for all time steps"
    assert torch.equal(inputs[0, :, 48:], targets[:, 2])
    assert inputs[:, :, :48].std() == pytest.approx(1.0, abs=0.1)


@pytest.mark.slow
def test_a_teacher_without_noise_teaches_too(teacher: UNet, tmp_path: Path) -> None:
    teacher.process = replace(teacher.process, temperature=0.0)
    save_teacher(tmp_path / "calm.safetensors", teacher, {})
    noise = next(make(tmp_path / "calm.safetensors").train_batches(0, 1, 1, 0)).inputs[:, :, :48]
    assert noise.std() == pytest.approx(1.0, abs=0.1)


@pytest.mark.slow
def test_training_brings_the_student_to_the_teacher_and_twice_gives_the_same(checkpoint: Path) -> None:
    settings = {"rounds": 6, "patches": 16, "hints": 0.0}
    model, losses = trained(make(checkpoint, **settings), 6)
    assert np.mean(losses[-4:]) < 0.8 * np.mean(losses[:4])
    again, _ = trained(make(checkpoint, **settings), 6)
    one, other = state_arrays(model), state_arrays(again)
    assert all(np.array_equal(one[name], other[name]) for name in one)


@pytest.mark.slow
@pytest.mark.parametrize("reference", ["teacher", "student"])
def test_all_terms_train_the_student_and_the_discriminator(checkpoint: Path, reference: str) -> None:
    task = make(checkpoint, distillation=0.5, adversarial=0.1, truth=0.5, reference=reference)
    before = state_arrays(task.build_model())
    model, losses = trained(task)
    assert np.isfinite(losses).all()
    after = state_arrays(model)
    moved = {name for name in after if not np.array_equal(before[name], after[name])}
    assert {"discriminator.heads.0.conv.weight", "hints.0.weight", "layers.unet.exit.weight"} <= moved


@pytest.mark.slow
def test_hints_end_and_the_rate_falls_with_the_rounds(checkpoint: Path) -> None:
    task = make(checkpoint, rounds=4)
    model = task.build_model()
    optimizer = task.optimizer(model)
    seen = []
    for number in range(1, 5):
        batch = next(task.train_batches(0, 1, number, 0))
        optimizer.zero_grad(set_to_none=True)
        task.loss(model(batch.inputs), batch.targets).backward()  # type: ignore[no-untyped-call]
        assert model.hints is not None
        hinted = model.hints[0].weight.grad is not None  # type: ignore[union-attr]
        optimizer.step()
        seen.append((hinted, optimizer.param_groups[0]["lr"]))
    assert [hinted for hinted, _ in seen] == [True, True, False, False]
    rates = [rate for _, rate in seen]
    assert rates == sorted(rates, reverse=True)
    assert rates[-1] == pytest.approx(rates[0] / 10)


@pytest.mark.slow
def test_the_shared_optimizer_settings_apply(checkpoint: Path) -> None:
    settings = {"optimizer": "sgd", "momentum": 0.5, "weight_decay": 0.01, "lr": 0.1, "lr_drops": 1}
    task = make(checkpoint, adversarial=0.1, lr_schedule="constant", **settings)
    optimizer = task.start_round(task.build_model(), 0, 1, 2).optimizer
    assert isinstance(optimizer, torch.optim.SGD)
    assert [(g["lr"], g["momentum"], g["weight_decay"]) for g in optimizer.param_groups] == [(0.02, 0.5, 0.01)] * 2


@pytest.mark.slow
def test_a_round_is_not_changed_by_another_that_starts_later(checkpoint: Path) -> None:
    def first_gradient(task: SuperResolution, *other_rounds: int) -> torch.Tensor:
        model = task.build_model()
        training = task.start_round(model, 0, 1, 1)
        batch = next(iter(training.batches))
        for round_number in other_rounds:
            next(iter(task.start_round(task.build_model(), 0, 1, round_number).batches))
        outputs = model(batch.inputs)
        return torch.autograd.grad(training.loss(outputs, batch.targets), outputs)[0]

    task = make(checkpoint, distillation=0.5)
    assert torch.equal(first_gradient(task), first_gradient(task, 2))


@pytest.mark.slow
def test_a_round_reports_the_squared_error_of_the_pixels(checkpoint: Path) -> None:
    task = make(checkpoint, hints=0.0, rate_weight=0.0)
    training = task.start_round(task.build_model(), 0, 1, 1)
    targets = torch.zeros_like(next(iter(training.batches)).targets)
    a_tenth_of_white = torch.full_like(targets[:, 1], 0.2)
    assert training.loss(a_tenth_of_white, targets).item() == pytest.approx(0.01)


@pytest.mark.slow
def test_firing_more_than_wanted_costs(checkpoint: Path) -> None:
    values = []
    for target in (0.0, 1.0):
        task = make(checkpoint, rate_target=target, hints=0.0)
        model = task.build_model()
        task.calibrate(model)
        batch = next(task.train_batches(0, 1, 1, 0))
        values.append(task.loss(model(batch.inputs), batch.targets).item())
    assert values[0] > values[1]


@pytest.mark.slow
def test_scores_are_of_the_student_beside_bicubic_and_the_teacher(checkpoint: Path) -> None:
    task = make(checkpoint)
    model = task.build_model()
    with torch.no_grad():
        model.unet.exit.weight.zero_()
        model.unet.exit.bias.zero_()
    scores = task.evaluate(model)
    assert scores[GAIN] == pytest.approx(0.0, abs=1e-6), "a student that adds nothing is bicubic"
    assert scores["quality/gmsd"] == pytest.approx(scores["quality/gmsd/bicubic"])
    assert scores[f"{PSNR}/teacher"] != scores[f"{PSNR}/bicubic"]
    assert sorted(name for name in scores if "/" not in name) == ["loss", PSNR]


@pytest.mark.slow
def test_samples_fit_and_leave_the_model_as_it_was(checkpoint: Path) -> None:
    task = make(checkpoint)
    assert isinstance(task, ShowsSamples)
    model = task.build_model()
    samples = task.samples(model)
    assert len(samples) == 4
    assert model.training
    for sample, again in zip(samples, task.samples(model), strict=True):
        assert len(png(sample.picture)) <= MAX_PICTURE_BYTES
        assert len(sample.caption) <= MAX_CAPTION_CHARS
        assert np.array_equal(sample.picture, again.picture)


@pytest.mark.slow
def test_a_file_is_enlarged_by_a_model_of_the_run_and_by_no_other(checkpoint: Path, tmp_path: Path) -> None:
    pillow = pytest.importorskip("PIL.Image")
    pillow.new("L", (9, 7), 90).save(tmp_path / "in.png")
    task = make(checkpoint)
    arrays = state_arrays(task.build_model())
    assert task.upscale(arrays, tmp_path / "in.png", tmp_path / "out.png") == (28, 36)
    wider = state_arrays(make(checkpoint, width=16).build_model())
    with pytest.raises(ConfigError, match="does not belong to this workload"):
        task.upscale(wider, tmp_path / "in.png", tmp_path / "other.png")
    assert not (tmp_path / "other.png").exists()


@pytest.mark.slow
def test_the_bill_counts_the_first_layer_as_values_and_all_others_as_spikes(checkpoint: Path) -> None:
    task = make(checkpoint)
    model = task.build_model()
    task.calibrate(model)
    group = CoreGroup(model, Chip.load("core20_28nm"), precision=task.precision)
    batch = next(task.train_batches(0, 1, 1, 0))
    step = group.train_step(batch.inputs, batch.targets, task.loss, task.optimizer(model))
    assert step.trace is not None
    assert {name for name, layer in model.engine_layers() if layer.analog_input} == {"unet.entry"}
    assert set(step.trace.layers) == {name for name, _ in model.engine_layers()}
    assert group.compute_cost(step.trace).energy_j > 0


def test_a_subclass_upscales_with_its_own_method(tmp_path):
    class Custom(SuperResolution):
        def upscale(self, arrays, source, target):
            return arrays["size"]

    loaded = Custom(WORKLOAD.presets["tiny"], 0).upscaler()({"size": (4, 8)})
    assert (loaded.enlarge(tmp_path / "in.png", tmp_path / "out.png", print), loaded.student) == ((4, 8), None)


@pytest.mark.slow
def test_a_program_can_train_two_models_of_one_task_in_turn(checkpoint: Path) -> None:
    task = make(checkpoint)
    models = [task.build_model() for _ in range(2)]
    optimizers, losses = [task.optimizer(model) for model in models], []
    batch = next(task.train_batches(0, 1, 1, 0))
    for model, optimizer in zip(models, optimizers, strict=True):
        group = CoreGroup(model, Chip.load("core20_28nm"), tracing=False)
        losses.append(group.train_step(batch.inputs, batch.targets, task.loss, optimizer).loss)
    assert losses[0] == losses[1]
