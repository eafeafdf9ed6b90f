"""The preset `perceptual` in a plain FedAvg loop: on any of the workers, and also with TAD-SR's losses."""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from pathlib import Path

import torch
from torch import Tensor

from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neurofed.options.spec import DEFAULT_CHIP
from workloads.own_data import OwnData, list_examples
from workloads.super_resolution import WORKLOAD
from workloads.super_resolution.common.pretrained import PHOTOS, resolve_path
from workloads.super_resolution.distilled.discriminator import ADAM_BETAS, Discriminator
from workloads.super_resolution.distilled.losses import DistillationTargets, LossWeights, total_loss
from workloads.super_resolution.distilled.teacher import load_teacher
from workloads.super_resolution.esrgan.losses import perceptual_loss
from workloads.super_resolution.esrgan.task import PerceptualSuperResolution
from workloads.super_resolution.integer.model import enlarge_bicubically
from workloads.super_resolution.photos.latent import BLOCK
from workloads.super_resolution.photos.upsampling import Upsampler

_TAD_SR = LossWeights(regression=0.0, distillation=1.0, adversarial=0.1)
"""Those of the preset `full`. The originals stand for the teacher's results, which are blurred."""
_TAD_SR_FACTOR = 0.1
"""Its errors are in units of the residual's variance, and ours in units of half the range of a pixel."""
_DISCRIMINATOR_LR = 1e-3


class TadSrLoss:
    """The preset's loss, with score distillation and a discriminator. All workers share that."""

    def __init__(self, seed: int) -> None:
        torch.manual_seed(seed)
        self._teacher = load_teacher(resolve_path(PHOTOS, "teacher"))
        self._discriminator = Discriminator(self._teacher.feature_channels, True)
        self._optimizer = torch.optim.Adam(self._discriminator.parameters(), _DISCRIMINATOR_LR, ADAM_BETAS)
        self._generator = torch.Generator().manual_seed(seed)

    def bind(self, low: Tensor) -> Callable[[Tensor, Tensor], Tensor]:
        """The loss of the next batch, whose small patches are (B, 3, h, w)."""
        y = enlarge_bicubically(low, BLOCK)

        def loss(z: Tensor, original: Tensor) -> Tensor:
            self._optimizer.zero_grad()
            targets = DistillationTargets(original, original, y, y)
            added = total_loss(z, targets, self._teacher, _TAD_SR, self._discriminator, self._generator)
            return perceptual_loss(z, original) + _TAD_SR_FACTOR * added

        return loss

    def update_discriminator(self) -> None:
        """After a step. Its gradients still have the loss scale, which Adam ignores."""
        self._optimizer.step()


def train_twin(
    folders: Sequence[Path],
    weights: Path,
    seed: int,
    rate: Callable[[Upsampler], float],
    *,
    length_factor: int = 1,
    adds_tad_sr: bool = False,
) -> Upsampler:
    """Train for `length_factor` times the preset's rounds. `rate` chooses among as many models as the preset has."""
    rounds = length_factor * WORKLOAD.settings("perceptual", {}).rounds
    settings = WORKLOAD.settings("perceptual", {"backbone": str(weights), "data": "own", "rounds": str(rounds)})
    workers = [PerceptualSuperResolution(settings, seed) for _ in folders]
    for worker, folder in zip(workers, folders, strict=True):
        worker.use_own_data(OwnData(folder, list_examples(folder, settings.takes)))
    model, tad_sr = workers[0].build_model(), TadSrLoss(seed) if adds_tad_sr else None
    cores = CoreGroup(model, Chip.load(DEFAULT_CHIP), tracing=False)
    candidates = []
    for round_number in range(1, rounds + 1):
        start = copy.deepcopy(model.state_dict())
        mean = {name: torch.zeros_like(x) for name, x in start.items()}
        for worker in workers:
            model.load_state_dict(start)
            training = worker.start_round(model.train(), 0, 1, round_number)
            for batch in training.batches:
                loss = tad_sr.bind(batch.inputs[0]) if tad_sr else training.loss
                cores.train_step(batch.inputs, batch.targets, loss, training.optimizer)
                if tad_sr:
                    tad_sr.update_discriminator()
            for name, x in model.state_dict().items():
                mean[name] += x / len(workers)
        model.load_state_dict(mean)
        if round_number % length_factor == 0:
            candidates.append((rate(model.eval().build_enlarger()), mean))
    model.load_state_dict(max(candidates, key=lambda candidate: candidate[0])[1])
    return model.eval().build_enlarger()
