"""The federated task of the two-stream network: data, training and evaluation."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Iterator
from functools import partial

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor, nn

from neuro_engine.calibration import calibrate
from neuro_engine.network import SpikingNetwork
from neurofed import metrics
from neurofed.errors import ConfigError
from workloads import partition
from workloads.base import Batch
from workloads.optimizers import adam_or_sgd
from workloads.own_data import OwnData
from workloads.prediction import FileInput
from workloads.samples import Sample
from workloads.settings import require
from workloads.tclsta.datasets import Clips, OwnFiles, Videos, open_source
from workloads.tclsta.inference import input_of
from workloads.tclsta.model import Backbones, TwoStreams, build, published_backbone
from workloads.tclsta.plots import attention_picture, confusion, fusion, show
from workloads.tclsta.settings import Settings
from workloads.tclsta.stages import Clock, Stage, stage_of

# Each stream of random numbers has a number of its own after the seed, so that no two streams are the same.
_PARTITION, _ORDER, _NOISE = 101, 102, 103
_CALIBRATION_CLIPS = 48
_FEW_CLIPS = 4
"""Clips that calibrate a published network. It has many more neurons for each."""
_TEST_BATCH = 120
_SAMPLES = 6
_CONFUSED = 240
"""Largest number of test clips in the picture of the confusion matrix."""
_CLASSES_SHOWN = 200
"""With more classes than this, the names in the pictures would be too small to read."""
HOST_MACS = "host-macs"
"""Name of a metric: `host-macs/PASS`, multiply-accumulates of the heads for one clip, counted by `host_macs`."""


class Tclsta:
    """Classifies clips with two streams. Has the methods of `workloads.base.FederatedTask`.

    Training has stages (`workloads.tclsta.stages`). `train_batches` sets the stage for the models that this task built.
    So train on the batches of one round before you call `train_batches` for another round.
    """

    def __init__(self, settings: Settings, seed: int) -> None:
        self.settings = settings
        self.source = OwnFiles(settings) if settings.data == "own" else open_source(settings, seed)
        self.clock = Clock()
        self._seed, self._published = seed, settings.model != "conv3"
        self._leak = settings.leak if settings.carry_state else 0.0
        self._flow = isinstance(self.source, (Videos, OwnFiles)) and settings.motion != "events"
        self._test_batch = settings.batch_size if self._published else _TEST_BATCH
        require(
            settings.neuron == "lif" or not self._published,
            f"setting 'neuron': 'relu' needs workload.model=conv3, got {settings.model!r}",
        )

    @property
    def epochs(self) -> int:
        """Number of passes over its partition that a worker makes in each round."""
        return self.settings.local_epochs

    @property
    def precision(self) -> str:
        """Number format in which workers train."""
        return self.settings.precision

    def use_own_data(self, own: OwnData) -> None:
        """Train and evaluate on these clips and recordings from now on. Clips of unknown classes are left out."""
        self.source = OwnFiles(self.settings, own)

    def build_model(self) -> SpikingNetwork:
        """Build the initial model, the same at every call. Torch's random generator does not change."""
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(self._seed)
            try:
                return self._build()
            except ValueError as error:
                raise ConfigError(f"setting 'size': {error}") from None

    def _build(self) -> SpikingNetwork:
        s = self.settings
        return build(
            classes=len(self.source.classes),
            channels=s.channels,
            hidden=s.hidden,
            leak=self._leak,
            temporal=s.temporal,
            weighted_pool=s.weighted_pool,
            collaboration=s.collaboration,
            clock=self.clock,
            flow=self._flow,
            neuron=s.neuron,
            published=partial(published_backbone, s, self._leak) if self._published else None,
        )

    def calibrate(self, model: nn.Module) -> None:
        """Set the gains of the backbones in place. Uses generated clips that neither training nor test uses.

        It uses generated clips even if the task's examples are recordings, because recordings belong to a worker.
        """
        clips = Clips(dataclasses.replace(self.settings, data="actions12"), self._seed)
        count = _FEW_CLIPS if self._published else _CALIBRATION_CLIPS
        calibrate(model, torch.from_numpy(clips.inputs("calibration", range(count))))

    def partition_sizes(self, partitions: int) -> list[int]:
        """Number of clips in each partition.

        Raises:
            ConfigError: if there are fewer clips than partitions.
        """
        return [len(part) for part in self._parts(partitions)]

    def batches_in_pass(self, partition: int, partitions: int) -> int:
        """Number of batches that `train_batches` returns. It returns fewer if no clip of a batch can be read."""
        return math.ceil(self.partition_sizes(partitions)[partition] / self.settings.batch_size)

    def train_batches(self, partition: int, partitions: int, round_number: int, epoch: int) -> Iterator[Batch]:
        """One pass over a partition. The order depends only on the seed and the four arguments.

        Sets the clock to the stage of the round.
        """
        s = self.settings
        where = (partition, round_number, epoch)
        self.clock.stage = stage_of(s, round_number)
        self.clock.noise.manual_seed(int(np.random.SeedSequence([self._seed, _NOISE, *where]).generate_state(1)[0]))
        rng = np.random.default_rng([self._seed, _ORDER, *where])
        order = rng.permutation(self._parts(partitions)[partition])
        take = round_number * s.local_epochs + epoch if s.augment else 0
        for start in range(0, len(order), s.batch_size):
            inputs, labels = self.source.examples("train", order[start : start + s.batch_size], take)
            if len(labels):
                yield Batch(torch.from_numpy(inputs), torch.from_numpy(labels))

    def test_batches(self) -> Iterator[Batch]:
        """The test clips in order."""
        count = len(self.source.labels("test"))
        for start in range(0, count, self._test_batch):
            inputs, labels = self.source.examples("test", np.arange(start, min(start + self._test_batch, count)))
            if len(labels):
                yield Batch(torch.from_numpy(inputs), torch.from_numpy(labels))

    def loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """Cross-entropy in nats: summed over the heads, mean over the clips.

        Args:
            outputs: log-probabilities, (B, R, K) of the R heads that a stage trains or (B, K) of the final score.
            targets: class numbers (B,).
        """
        heads = outputs if outputs.dim() == 3 else outputs.unsqueeze(1)
        chosen = targets.view(-1, 1, 1).expand(-1, heads.shape[1], 1)
        return -heads.gather(2, chosen).sum((1, 2)).mean()

    def optimizer(self, model: nn.Module) -> torch.optim.Optimizer:
        """A new optimizer for all parameters. Its learning rate is lower in the joint stage."""
        s = self.settings
        return adam_or_sgd(
            s.optimizer, model, lambda: s.lr * (s.joint_lr_factor if self.clock.stage is Stage.JOINT else 1.0)
        )

    @torch.no_grad()
    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Scores on the test clips: of the final result, and of each part that it is made of, as `accuracy/PART`.

        Returns an empty dictionary if there are no test clips.
        """
        assert isinstance(model, TwoStreams)
        training = model.training
        model.eval()
        right: dict[str, int] = {}
        total, summed = 0, 0.0
        for batch in self.test_batches():
            for name, probability in parts(model, batch.inputs).items():
                right[name] = right.get(name, 0) + int((probability.argmax(1) == batch.targets).sum())
                if not name:
                    summed += float(self.loss(probability.clamp_min(1e-38).log(), batch.targets)) * batch.size
            total += batch.size
        model.train(training)
        if not total:
            return {}
        scores = {f"{metrics.ACCURACY}/{name}" if name else metrics.ACCURACY: n / total for name, n in right.items()}
        macs = host_macs(model, self.settings.frames, self.settings.size)
        return {**scores, metrics.LOSS: summed / total, **{f"{HOST_MACS}/{k}": float(v) for k, v in macs.items()}}

    @torch.no_grad()
    def samples(self, model: nn.Module) -> list[Sample]:
        """Pictures of a few test clips with each stream's input and attention, the confusion matrix and fusion weights.

        Returns an empty list if there are no test clips.
        """
        assert isinstance(model, TwoStreams)
        labels = self.source.labels("test")
        _, chosen = np.unique(labels, return_index=True)
        chosen = chosen[:: max(1, len(chosen) // _SAMPLES)][:_SAMPLES]
        clips, shown_labels = self.source.examples("test", chosen)
        some, some_labels = self.source.examples("test", np.random.default_rng(0).permutation(len(labels))[:_CONFUSED])
        if not len(shown_labels):
            return []
        inputs, training = torch.from_numpy(clips), model.training
        model.eval()
        view = model.view(inputs)
        named = torch.cat([model(part) for part in torch.from_numpy(some).split(self._test_batch, 1)]).argmax(1).numpy()
        model.train(training)
        classes = self.source.classes
        films = show(inputs, view, classes, shown_labels)
        if len(classes) > _CLASSES_SHOWN:
            return films
        shown = [*films, confusion(some_labels, named, classes)]
        weights = model.heads.collaboration.fusion
        return shown if weights is None else [*shown, fusion(weights.static_weight.numpy(), classes)]

    def file_input(self) -> FileInput:
        """See `workloads.prediction.ClassifiesFiles`."""
        attention = attention_picture if self.settings.streams == "both" else None
        return dataclasses.replace(input_of(self.settings, self.source.classes), attention=attention)

    def _parts(self, partitions: int) -> list[NDArray[np.int64]]:
        s, classes = self.settings, self.source.labels("train")
        if isinstance(self.source, OwnFiles):  # each worker has all of its own
            return [np.arange(len(classes))] * partitions
        require(
            1 <= partitions <= len(classes),
            f"expected from 1 to {len(classes)} workers, because each needs a training clip, got {partitions}",
        )
        rng = np.random.default_rng([self._seed, _PARTITION, partitions])
        if s.partition == "group":
            return partition.by_group(self.source.groups("train"), partitions, rng)
        return partition.divide(s.partition, classes, partitions, rng, alpha=s.alpha, classes=s.classes_per_worker)


def parts(model: TwoStreams, inputs: Tensor) -> dict[str, Tensor]:
    """Probabilities (B, K) of the final score, under the name "", and of each part that it is made of."""
    view = model.view(inputs)
    found = {"": view.probability, "static": view.static.probability, "motion": view.motion.probability}
    for name, stream in (("static", view.static), ("motion", view.motion)):
        found[f"{name}/connection"] = stream.connection
        found[f"{name}/spatial"] = stream.saliency
        found[f"{name}/temporal"] = stream.temporal
    return found


def host_macs(model: TwoStreams, frames: int, size: int) -> dict[str, int]:
    """Count the multiply-accumulates of the heads for one clip, in matrix products and convolutions.

    The host computes the heads, so the core group's trace and cost do not have them. Element-wise
    operations (softmax, tanh, dropout) are not counted.

    Args:
        model: the network.
        frames: number of frames in a clip, T.
        size: rows and columns of a frame.

    Returns:
        The count for `inference`, and for each stage that of its forward and backward pass in training.
    """
    backbones = model.layers["backbones"]
    assert isinstance(backbones, Backbones)
    maps = torch.zeros(2, frames, 1, backbones.features, backbones.side(size), backbones.side(size))
    macs = {"inference": _macs(model, maps, Stage.TOGETHER, backward=False)}
    for stage in Stage:
        if stage is Stage.COLLABORATION and not model.heads(maps, stage).verdict.losses:
            continue
        macs[stage.value] = _macs(model, maps, stage, backward=True)
    return macs


def _macs(model: TwoStreams, maps: torch.Tensor, stage: Stage, *, backward: bool) -> int:
    from torch.utils.flop_counter import FlopCounterMode  # it loads Triton, which predictions do not need

    with FlopCounterMode(display=False) as counter, torch.set_grad_enabled(backward):
        view = model.heads(maps.clone().requires_grad_(backward and stage.trains_backbones), stage)
        if backward:
            losses = view.losses(stage)
            parameters = [p for p in model.heads.parameters() if p.requires_grad]
            torch.autograd.grad(losses.sum(), parameters, allow_unused=True)
    return int(counter.get_total_flops()) // 2
