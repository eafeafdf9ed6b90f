"""The federated task of video classification: data, training and evaluation."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn

from neuro_engine.calibration import calibrate
from neuro_engine.network import SpikingNetwork
from workloads import partition
from workloads.base import Batch, FederatedTask, evaluate_classifier
from workloads.data.synthetic.moving_actions import CLASSES, MovingActions, Split, labels
from workloads.data.videos import ENDINGS, read_video
from workloads.optimizers import adam_or_sgd
from workloads.prediction import FileInput
from workloads.samples import Sample, describe_prediction
from workloads.settings import require
from workloads.tclsta.settings import Settings as TwoStreams
from workloads.tclsta.task import Tclsta
from workloads.video_classification.model import build
from workloads.video_classification.settings import Settings

# Each stream of random numbers has a number of its own after the seed, so that no two streams are the same.
_PARTITION, _ORDER = 101, 102
_CALIBRATION_CLIPS = 4 * len(CLASSES)
_TEST_BATCH = 120
_SAMPLES = 6


def task_of(settings: Settings | TwoStreams, seed: int) -> FederatedTask:
    """The task of a preset: one network, or the two streams of `workloads.tclsta`."""
    return VideoClassification(settings, seed) if isinstance(settings, Settings) else Tclsta(settings, seed)


class VideoClassification:
    """Classifies clips of moving digits. Has the methods of `workloads.base.FederatedTask`.

    `train_batches` sets the learning rate for its round, in all optimizers that this task made.
    """

    def __init__(self, settings: Settings, seed: int) -> None:
        self._settings = settings
        self._seed = seed
        self._clips = MovingActions(seed, settings.frames, settings.size)
        self._lr = settings.lr

    @property
    def epochs(self) -> int:
        """Number of passes over its partition that a worker makes in each round."""
        return self._settings.local_epochs

    @property
    def precision(self) -> str:
        """Number format in which workers train."""
        return self._settings.precision

    def build_model(self) -> SpikingNetwork:
        """Build the initial model, the same at every call. Torch's random generator does not change."""
        s = self._settings
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(self._seed)
            return build(
                classes=len(CLASSES),
                size=s.size,
                channels=s.channels,
                leak=s.leak if s.carry_state else 0.0,
            )

    def calibrate(self, model: SpikingNetwork) -> None:
        """Set the gains of the layers in place. Uses clips of scans that neither training nor test uses."""
        batch = self._batch("calibration", range(_CALIBRATION_CLIPS))
        calibrate(model, batch.inputs)

    def partition_sizes(self, partitions: int) -> list[int]:
        """Number of clips in each partition.

        Raises:
            ConfigError: if there are fewer clips than partitions.
        """
        return [len(part) for part in self._parts(partitions)]

    def train_batches(self, partition: int, partitions: int, round_number: int, epoch: int) -> Iterator[Batch]:
        """One pass over a partition. The order depends only on the seed and the four arguments."""
        s = self._settings
        self._lr = s.lr * 0.5 ** ((round_number - 1) / s.lr_half_rounds) if s.lr_half_rounds else s.lr
        rng = np.random.default_rng([self._seed, _ORDER, partition, round_number, epoch])
        order = rng.permutation(self._parts(partitions)[partition])
        take = round_number * s.local_epochs + epoch if s.augment else 0
        for start in range(0, len(order), s.batch_size):
            yield self._batch("train", order[start : start + s.batch_size], take)

    def test_batches(self) -> Iterator[Batch]:
        """The test clips in order."""
        for start in range(0, self._settings.test_clips, _TEST_BATCH):
            yield self._batch("test", range(start, min(start + _TEST_BATCH, self._settings.test_clips)))

    def loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        """Mean cross-entropy in nats, from logits (B, classes) and class numbers (B,)."""
        return nn.functional.cross_entropy(outputs, targets)

    def optimizer(self, model: nn.Module) -> torch.optim.Optimizer:
        """A new optimizer for all parameters."""
        return adam_or_sgd(self._settings.optimizer, model, lambda: self._lr)

    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Accuracy and loss on the test clips."""
        return evaluate_classifier(model, self.test_batches(), self.loss)

    def samples(self, model: nn.Module) -> list[Sample]:
        """Frames of a few test clips, with the predicted class and the true one."""
        count = min(_SAMPLES, self._settings.test_clips)
        every = self._settings.test_clips // count
        # Take one clip from each part of the test set, each of another class if the part has clips of all classes.
        indices = [i * every + (2 * i - i * every) % min(every, len(CLASSES)) for i in range(count)]
        batch, training = self._batch("test", indices), model.training
        model.eval()
        with torch.no_grad():
            sure, named = model(batch.inputs).softmax(dim=1).max(dim=1)
        model.train(training)
        films = (batch.inputs[:, :, 0].clamp(0, 1) * 255).byte().numpy().swapaxes(0, 1)
        rows = zip(films, batch.targets.tolist(), named.tolist(), sure.tolist(), strict=True)
        return [
            Sample(describe_prediction(CLASSES[true], CLASSES[said], p), _film(frames))
            for frames, true, said, p in rows
        ]

    def file_input(self) -> FileInput:
        """See `workloads.prediction.ClassifiesFiles`. The clips show bright digits on black."""
        return FileInput(CLASSES, ENDINGS, self._read)

    def _read(self, path: Path) -> torch.Tensor:
        frames = read_video(path, self._settings.size).sample_frames(self._settings.frames)
        return torch.from_numpy(frames[:, None, None].astype(np.float32) / 255)

    def _parts(self, partitions: int) -> list[NDArray[np.int64]]:
        s = self._settings
        require(
            1 <= partitions <= s.train_clips,
            f"expected from 1 to {s.train_clips} workers, because each needs a training clip, got {partitions}",
        )
        classes = labels(range(s.train_clips))
        rng = np.random.default_rng([self._seed, _PARTITION, partitions])
        return partition.divide(s.partition, classes, partitions, rng, alpha=s.alpha, classes=s.classes_per_worker)

    def _batch(self, split: Split, indices: Sequence[int] | NDArray[np.int64], take: int = 0) -> Batch:
        clips = self._clips.clips(split, indices, take)
        inputs = np.ascontiguousarray(clips.swapaxes(0, 1)[:, :, None])
        return Batch(torch.from_numpy(inputs), torch.from_numpy(labels(indices)))


def _film(frames: NDArray[np.uint8]) -> NDArray[np.uint8]:
    """Arrange frames (T, S, S) in two rows, in the order of time, with a line between them."""
    framed = np.pad(frames, ((0, len(frames) % 2), (0, 1), (0, 1)), constant_values=96)
    half = len(framed) // 2
    return np.vstack([np.hstack(list(framed[:half])), np.hstack(list(framed[half:]))])[:-1, :-1]
