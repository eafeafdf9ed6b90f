"""Five simulated workers train a student of the digits' teacher on the emulated chip, with some of TAD-SR's losses.

All variants start from one student, which was trained centrally by regression. It has integer spikes, and sees the
noise from which the teacher started. The workers average the discriminator with the student.
"""

from __future__ import annotations

import functools
import math
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import torch
from PIL import Image
from safetensors.torch import load_file, save_file
from torch import Tensor, nn

import neurofed
from benchmarks.paper_parts.digit_teacher import CHANNELS, WHITE, DigitStudy, to_pixels
from benchmarks.support.ledger import Row
from neuro_engine.built_in import mark_workload_module
from workloads.base import Batch
from workloads.plugin import Plugin
from workloads.settings import TrainSettings
from workloads.super_resolution.common.muon import Muon
from workloads.super_resolution.distilled.discriminator import Discriminator
from workloads.super_resolution.distilled.losses import DistillationTargets, LossWeights, regression_loss, total_loss
from workloads.super_resolution.integer.fast import INPUT_GAIN, INPUT_LIMIT, ScaledConv
from workloads.super_resolution.integer.graph import INPUT, Channels, ConvGraph, ConvNode, GraphConv
from workloads.super_resolution.integer.model import IntegerUpscaler
from workloads.super_resolution.photos.latent import BLOCK
from workloads.task import BaseTask, Loss, RoundContext

WORKERS = 5
_WIDTH, _BLOCKS = 32, 3
_INNER_GAIN, _TRUNK_GAIN, _OUTPUT_UNIT = 8.0, 24.0, 0.3 * WHITE
_START_STEPS, _START_BATCH = 1200, 24
_SMALL_STEPS, _SHOWN_DIGITS = 3, 16


@dataclass(frozen=True, kw_only=True)
class Settings(TrainSettings):
    """The learning rate and the weights of the losses were chosen on the validation digits."""

    folder: str = ""
    quick: bool = False
    rounds: int = 6
    steps: int = 20
    """Of each worker in a round."""
    batch_size: int = 12
    lr: float = 5e-3
    distillation: float = 4.0
    adversarial: float = 0.3
    time_aware: bool = True


@mark_workload_module
class DigitStudent(IntegerUpscaler):
    """Maps x_T and y (1, B, 32, 8, 8) to the enlarged digit (B, 16, 8, 8)."""

    def __init__(self, discriminator: Discriminator | None = None) -> None:
        super().__init__(_build_graph(), BLOCK, reach=0, tile=0)
        self.discriminator = discriminator

    def forward(self, x: Tensor) -> Tensor:
        """See the class."""
        start, y = x[0].chunk(2, 1)
        inputs = torch.cat([start - y, 2 * y + 1.5 * WHITE], 1) * (INPUT_GAIN / WHITE)
        return y + _OUTPUT_UNIT * self.run_graph(inputs.round().clamp(-INPUT_LIMIT, INPUT_LIMIT))


def _build_graph() -> ConvGraph:
    def read(name: str) -> tuple[Channels]:
        return (Channels(name, 0, _WIDTH),)

    entry = ConvNode((Channels(INPUT, 0, 2 * CHANNELS),), _WIDTH, 3, 255)
    convs: dict[str, GraphConv] = {"trunk0": ScaledConv(entry, INPUT_GAIN, _TRUNK_GAIN, 0.6)}
    nn.init.ones_(convs["trunk0"].bias)
    for block in range(_BLOCKS):
        trunk, inner = f"trunk{block}", f"inner{block}"
        convs[inner] = ScaledConv(ConvNode(read(trunk), _WIDTH, 3, 63), _TRUNK_GAIN, _INNER_GAIN, 0.6)
        added = ConvNode(read(inner), _WIDTH, 3, 255, skip=trunk)
        convs[f"trunk{block + 1}"] = ScaledConv(added, _INNER_GAIN, _TRUNK_GAIN, 0.6)
    convs["exit"] = ScaledConv(ConvNode(read(f"trunk{_BLOCKS}"), CHANNELS, 3, 0), _TRUNK_GAIN, 1.0, 0.1)
    return ConvGraph(convs, INPUT_LIMIT)


def join_inputs(examples: DistillationTargets) -> Tensor:
    """The input of a `DigitStudent`."""
    return torch.cat([examples.start, examples.y], 1)[None]


@functools.cache
def open_study(folder: str, quick: bool) -> DigitStudy:
    """The tasks of all simulated workers share it."""
    return DigitStudy(Path(folder), quick=quick)


@functools.cache
def load_start(study: DigitStudy) -> DigitStudent:
    """The student from which all federations start."""
    examples = study.load_examples("train")
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        student = DigitStudent()

    def loss(generator: torch.Generator) -> Tensor:
        batch = examples.select(torch.randint(len(examples.y), (_START_BATCH,), generator=generator))
        return regression_loss(student(join_inputs(batch)), batch.teacher)

    study.train("start", student, loss, _START_STEPS)
    return student.eval()


class DigitTask(BaseTask[Settings, DigitStudent]):
    """Each worker has a fifth of the teacher's examples."""

    def __init__(self, settings: Settings, seed: int) -> None:
        super().__init__(settings, seed)
        self._study = open_study(settings.folder, settings.quick)
        self._examples = self._study.load_examples("train")

    def create_model(self) -> DigitStudent:
        s, channels = self.settings, self._study.teacher.feature_channels
        return DigitStudent(Discriminator(channels, s.time_aware) if s.adversarial else None)

    def calibrate(self, model: DigitStudent) -> None:
        model.graph.load_state_dict(load_start(self._study).graph.state_dict())

    def partition_sizes(self, partitions: int) -> list[int]:
        return [len(self._examples.y) // partitions] * partitions

    def epoch_batches(self, context: RoundContext, epoch: int) -> Iterator[Batch]:
        own = range(context.partition, len(self._examples.y), context.partitions)
        for indices in context.rng(0, epoch).choice(own, (self.settings.steps, self.settings.batch_size)):
            batch = self._examples.select(torch.from_numpy(indices))
            yield Batch(join_inputs(batch), torch.stack([batch.teacher, batch.truth, batch.y, batch.start], 1))

    def create_loss(self, model: DigitStudent, context: RoundContext) -> Loss:
        s, generator = self.settings, torch.Generator().manual_seed(context.torch_seed(1))
        weights = LossWeights(distillation=s.distillation, adversarial=s.adversarial, small_steps=_SMALL_STEPS)

        def loss(outputs: Tensor, stacked: Tensor) -> Tensor:
            targets = DistillationTargets(*stacked.unbind(1))
            return total_loss(outputs, targets, self._study.teacher, weights, model.discriminator, generator)

        return loss

    def create_optimizer(self, model: DigitStudent, context: RoundContext) -> torch.optim.Optimizer:
        progress = (context.round_number - 1) / self.settings.rounds
        return Muon(model.parameters(), self.settings.lr * (1 + math.cos(math.pi * progress)) / 2, 0.0)

    def evaluate(self, model: DigitStudent) -> dict[str, float]:
        """No round sees the held-out digits."""
        return {}


def federate(settings: Settings, seed: int) -> DigitStudent:
    """The last model of a run."""
    load_start(open_study(settings.folder, settings.quick))
    workload = Plugin("noisy-digits", "TAD-SR on noisy digits", {"small": settings}, f"{__name__}:DigitTask")
    with tempfile.TemporaryDirectory() as runs:
        student = neurofed.run(workload, workers=WORKERS, seed=seed, out=runs, progress=False).model()
    assert isinstance(student, DigitStudent)
    return student


def score_federation(settings: Settings, name: str, seed: int) -> Row:
    """Train a student, and score it on the test digits. The first ones are kept under `name` for `write_picture`."""
    student, study = federate(settings, seed), open_study(settings.folder, settings.quick)
    with torch.no_grad():
        results = student(join_inputs(study.load_examples("test")))
    save_file({"results": results[:_SHOWN_DIGITS].contiguous()}, study.folder / f"{name}.safetensors")
    return study.score(results, "test")


def write_picture(study: DigitStudy, names: Sequence[str], path: Path) -> None:
    """A row each for the inputs, the last students of these names, the teacher, and the originals."""
    test = study.load_examples("test")
    students = [load_file(study.folder / f"{name}.safetensors")["results"] for name in names]
    rows = [to_pixels(row[:_SHOWN_DIGITS]) for row in (test.y, *students, test.teacher, test.truth)]
    pixels = torch.cat([torch.cat(list(row[:, 0]), 1) for row in rows])
    Image.fromarray((127.5 * (pixels + 1)).round().byte().numpy()).save(path)
