"""The preset `perceptual` in a plain FedAvg loop, on any of the workers."""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from pathlib import Path

import torch

from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neurofed.options.spec import DEFAULT_CHIP
from workloads.own_data import OwnData, list_examples
from workloads.super_resolution import WORKLOAD
from workloads.super_resolution.esrgan.task import PerceptualSuperResolution
from workloads.super_resolution.photos.upsampling import Upsampler


def train_twin(
    folders: Sequence[Path],
    weights: Path,
    seed: int,
    rate: Callable[[Upsampler], float],
    *,
    length_factor: int = 1,
) -> Upsampler:
    """Train for `length_factor` times the preset's rounds. `rate` chooses among as many models as the preset has."""
    rounds = length_factor * WORKLOAD.settings("perceptual", {}).rounds
    settings = WORKLOAD.settings("perceptual", {"backbone": str(weights), "data": "own", "rounds": str(rounds)})
    workers = [PerceptualSuperResolution(settings, seed) for _ in folders]
    for worker, folder in zip(workers, folders, strict=True):
        worker.use_own_data(OwnData(folder, list_examples(folder, settings.takes)))
    model = workers[0].build_model()
    cores = CoreGroup(model, Chip.load(DEFAULT_CHIP), tracing=False)
    candidates = []
    for round_number in range(1, rounds + 1):
        start = copy.deepcopy(model.state_dict())
        mean = {name: torch.zeros_like(x) for name, x in start.items()}
        for worker in workers:
            model.load_state_dict(start)
            training = worker.start_round(model.train(), 0, 1, round_number)
            for batch in training.batches:
                cores.train_step(batch.inputs, batch.targets, training.loss, training.optimizer)
            for name, x in model.state_dict().items():
                mean[name] += x / len(workers)
        model.load_state_dict(mean)
        if round_number % length_factor == 0:
            candidates.append((rate(model.eval().build_enlarger()), mean))
    model.load_state_dict(max(candidates, key=lambda candidate: candidate[0])[1])
    return model.eval().build_enlarger()
