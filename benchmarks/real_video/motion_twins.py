"""Twins of the motion stream: with ReLUs and batch norms, or with TCLSTA's attention. FedAvg is a plain loop here.

Clips, augmentation, batches, loss and both rounds of sums are those of the preset `fine-tuned`.
"""

from __future__ import annotations

import copy
import dataclasses
import math
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import cast

import torch
from torch import Tensor, nn

from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.models.pretrained.relu_resnet import ReluResNet, load_relu_network
from neuro_engine.models.pretrained.stages import run_stages
from neuro_engine.models.pretrained.trained_stages import compute_place_moments
from neurofed.options.spec import DEFAULT_CHIP
from neurofed.simulation.baselines.stopping import Rating, has_stalled, is_best
from workloads.own_data import OwnData, list_examples
from workloads.pretrained.family import Backbone
from workloads.task import RoundContext, evaluation_mode
from workloads.tclsta.fine_tuned.model import STAGES, MotionClassifier, MotionStages
from workloads.tclsta.fine_tuned.stream_task import M, MotionStreamTask
from workloads.tclsta.fine_tuned.task import MotionTask
from workloads.tclsta.settings import COLOURS, Settings

PLAIN, RELU, ATTENTION = "plain twin", "ReLU twin", "attention twin"


class ReluStages(nn.Module):
    """`MotionStages` before the conversion."""

    def __init__(self, settings: Settings) -> None:
        super().__init__()
        whole = load_relu_network(settings.backbone)
        by_stage = {name: x[:STAGES] for name, x in dataclasses.asdict(whole.layout).items() if isinstance(x, tuple)}
        self.network = ReluResNet(dataclasses.replace(whole.layout, **by_stage), whole.state_dict())  # type: ignore[arg-type]
        self._size = settings.size

    def forward(self, x: Tensor) -> Tensor:
        images = x.float().reshape(-1, COLOURS, self._size, self._size).contiguous(memory_format=torch.channels_last)
        maps = self.network.maps(images)
        parts = [*(stage.mean((2, 3)) for stage in maps.values()), compute_place_moments(maps[1])]
        return torch.cat(parts, 1).reshape(*x.shape[:2], -1)


class AttentiveStages(MotionStages):
    """Learned weights for the places of the last maps, and for the images of a clip. Both start as equal."""

    def __init__(self, backbone: Backbone, settings: Settings) -> None:
        super().__init__(backbone, settings)
        self.spatial = nn.Parameter(torch.zeros(backbone.info.channels(STAGES), 1))
        self.temporal = nn.Parameter(torch.zeros(backbone.info.channels(STAGES), 1))

    def forward(self, x: Tensor) -> Tensor:
        first, last = run_stages(self._choose_stages(), x.reshape(1, -1, COLOURS, self._size, self._size), means=True)
        places = last.maps.float().flatten(3).mT
        attended = cast(Tensor, last.means) + (places * (places @ self.spatial).softmax(2)).sum(2) - places.mean(2)
        features = torch.cat([cast(Tensor, first.means), attended, compute_place_moments(first.maps)], 2)
        weights = (attended @ self.temporal).reshape(x.shape[1], -1).softmax(1)
        return (features * weights.reshape(1, -1, 1) * weights.shape[1]).reshape(1, -1, self.features)


class TwinTask(MotionTask):
    """A task whose model may have other stages than the first one."""

    def is_trained(self, model: MotionClassifier) -> bool:
        return True


class _ReluTask(TwinTask):
    def create_optimizer(self, model: MotionClassifier, context: RoundContext) -> torch.optim.Optimizer:
        return torch.optim.Adam(model.parameters(), self.settings.lr_in_round(context.round_number), fused=True)


def train_twin(variant: str, settings: Settings, parts: Path, seed: int) -> MotionClassifier:
    """Train on the workers' folders of `parts`."""
    workers = []
    for folder in sorted(parts.glob("worker-*")):
        workers.append((_ReluTask if variant == RELU else TwinTask)(settings, seed))
        workers[-1].use_own_data(OwnData(folder, list_examples(folder, settings.takes)))
    model = workers[0].build_model()
    if variant == ATTENTION:
        model.layers["stages"] = AttentiveStages(workers[0].backbone, settings)
    if variant == RELU:
        model.layers["stages"] = ReluStages(settings)
        for worker in workers:  # the batch norms learn these images first, or they would spoil the first head
            for batch in worker.epoch_batches(RoundContext(seed), 0):
                model.train().compute_features(batch.inputs)
    set_head(model, workers, steps=1)
    for round_number in range(1, settings.rounds + 1):
        train_round(model, workers, round_number)
    set_head(model, workers, steps=2)
    return model


def train_alone(
    settings: Settings, folder: Path, seed: int, validate: Callable[[MotionClassifier], Rating], evaluations: int
) -> MotionClassifier:
    """Train the plain twin on one folder. `validate` chooses its model, and stops it if it no longer improves."""
    worker = TwinTask(settings, seed)
    worker.use_own_data(OwnData(folder, list_examples(folder, settings.takes)))
    best = model = worker.build_model()
    set_head(model, [worker], steps=1)
    interval = math.ceil(settings.rounds / evaluations)
    ratings = []
    for round_number in range(1, settings.rounds + 1):
        train_round(model, [worker], round_number)
        if (settings.rounds - round_number) % interval:
            continue
        candidate = copy.deepcopy(model)
        set_head(candidate, [worker], steps=2)
        ratings.append(validate(candidate))
        if is_best(ratings):
            best = candidate
        if has_stalled(ratings):
            break
    return best


def set_head(model: MotionClassifier, workers: Sequence[MotionTask], steps: int) -> None:
    """So many steps of a round of sums."""
    with evaluation_mode(model):
        for step in range(steps):
            first, *others = (worker.compute_sums(model, step, 0, 1, lambda *_: None) for worker in workers)
            workers[0].apply_totals(model, step, sum(others, first))


def train_round(model: M, workers: Sequence[MotionStreamTask[M]], round_number: int) -> None:
    """A round of FedAvg."""
    clips = sum(len(worker.data.train) for worker in workers)
    constants = model.list_constant_names()
    mean = {name: torch.zeros(x.shape) for name, x in model.state_dict().items() if name not in constants}
    for number, worker in enumerate(workers):
        local = copy.deepcopy(model).train()
        training = worker.start_round(local, number, len(workers), round_number)
        cores = CoreGroup(local, Chip.load(DEFAULT_CHIP), tracing=False)
        for batch in training.batches:
            cores.train_step(batch.inputs, batch.targets, training.loss, training.optimizer)
        state = local.state_dict()
        for name, total in mean.items():
            total.add_(state[name], alpha=len(worker.data.train) / clips)
    model.load_state_dict(mean, strict=False)
