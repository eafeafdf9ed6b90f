"""Tasks that train on a `Dataset`: they get partitions, batches, the optimizer and local data from here."""

from __future__ import annotations

import itertools
import math
from abc import abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Generic, NamedTuple, TypeVar, cast

import numpy as np
import torch
from torch import Tensor, nn

from neurofed.errors import ConfigError
from workloads import partition
from workloads.base import Batch, evaluate_classifier
from workloads.class_sizes import parse_class_sizes
from workloads.data.clip_length import measure_median_length_s
from workloads.data.dataset import Dataset, Indices, Labelled, Splits
from workloads.notices import warn_once
from workloads.own_data import Array, OwnData, parse_class_names
from workloads.pretrained.progress import iter_batch_starts
from workloads.registry import MIN_PARTITION_SIZE
from workloads.samples import describe_prediction
from workloads.settings import ClassificationSettings, DatasetSettings, require
from workloads.task import BaseTask, Loss, M, RoundContext, as_task, evaluation_mode
from workloads.training.balancing import BalancedLoss, adjust_loss, create_cross_entropy
from workloads.training.optimizers import create_optimizer

S = TypeVar("S", bound=DatasetSettings)
C = TypeVar("C", bound=ClassificationSettings)
E = TypeVar("E")


class RandomStreams(NamedTuple):
    """The numbers of a task's random streams. A task's other streams need other numbers.

    Attributes:
        partition: divides the training set.
        order: shuffles an epoch.
        collate: what `collate` draws from. With None it continues `order`.
    """

    partition: int = 101
    order: int = 102
    collate: int | None = None


@dataclass(frozen=True, slots=True)
class AugmentedBatch(Batch):
    """A training batch that can read its examples again."""

    read_originals: Callable[[], Batch | None]

    def without_augmentation(self) -> Batch:
        """See `Batch`. If a file has just been deleted, it is this batch."""
        originals = self.read_originals()
        return originals if originals and originals.size == self.size else self


@dataclass(frozen=True, slots=True)
class _Division:
    """The partitions of a training set, and all else that they depend on."""

    train: object
    arguments: object
    indices: list[Indices]
    sizes: list[int]


class DatasetTask(BaseTask[S, M], Generic[S, M, E]):
    """A task whose examples have the type `E`.

    Attributes:
        data: what `datasets` returned last.
    """

    streams = RandomStreams()
    test_batch_size = 120
    _own_data: OwnData | None = None
    _test_indices: Sequence[int] | None = None
    _division: _Division | None = None

    def __init__(self, settings: S, seed: int) -> None:
        super().__init__(settings, seed)
        self.epochs, self.precision = settings.local_epochs, settings.precision
        self.measures_norms = settings.measure_norms
        self.data = self.datasets(None)

    @abstractmethod
    def datasets(self, own: OwnData | None) -> Splits[E]:
        """The examples of a worker's local folder, or else those that the settings name.

        In a run on local data, the aggregator has no folder: the splits are then empty.
        """

    @abstractmethod
    def collate(self, examples: Sequence[E], rng: np.random.Generator | None = None) -> Batch:
        """Make a batch of at least one example. Only training batches get a random generator."""

    @abstractmethod
    def loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """The mean loss of a batch."""

    def create_loss(self, model: M, context: RoundContext) -> Loss:
        """`loss`, in every round."""
        return self.loss

    def use_own_data(self, own: OwnData) -> None:
        self.data, self._own_data = self.datasets(own), own

    def measure_clip_s(self) -> float | None:
        """See `BaseTask`. It measures held-out videos, because scores must not depend on the training examples."""
        own = self._own_data
        return measure_median_length_s((own.folder / e.path for e in own.test) if own else self.data.test.video_files)

    @property
    def classes(self) -> tuple[str, ...]:
        return self.data.classes

    def partition_indices(self, partitions: int) -> list[Indices]:
        """The indices of the training examples of each partition. Raises `ConfigError` if there are too few."""
        s, train = self.settings, self.data.train
        if not self.data.partitioned:
            return [np.arange(len(train))] * partitions
        require(
            1 <= partitions <= len(train),
            f"expected from 1 to {len(train)} workers, because each needs a training example, got {partitions}",
        )
        even_size = len(train) // partitions
        require(
            s.partition != "dirichlet" or s.min_partition_size <= max(even_size, MIN_PARTITION_SIZE),
            f"setting 'min_partition_size': expected at most {even_size} for {len(train)} examples and {partitions} "
            f"workers, got {s.min_partition_size}",
        )
        rng = np.random.default_rng([self.seed, self.streams.partition, partitions])
        if s.partition != "group":
            return partition.divide(
                cast(partition.Scheme, s.partition),
                train.labels,
                partitions,
                rng,
                alpha=s.alpha,
                classes=s.classes_per_worker,
                min_size=s.min_partition_size,
            )
        if train.groups is None:
            raise ConfigError("setting 'partition': these examples have no groups; set workload.partition=iid")
        return partition.by_group(train.groups, partitions, rng)

    def _divide_once(self, partitions: int) -> _Division:
        """`partition_indices`. A simulation asks for them for each client, so the last result is kept."""
        train, kept = self.data.train, self._division
        arguments = partitions, len(train), self.data.partitioned, self.seed, self.settings
        if not (kept and kept.train is train and kept.arguments == arguments):
            indices = self.partition_indices(partitions)
            kept = self._division = _Division(train, arguments, indices, list(map(len, indices)))
        return kept

    def partition_sizes(self, partitions: int) -> list[int]:
        return self._divide_once(partitions).sizes.copy()

    def batches_in_pass(self, partition: int, partitions: int) -> int | None:
        return math.ceil(self.partition_sizes(partitions)[partition] / self.settings.batch_size)

    def epoch_batches(self, context: RoundContext, epoch: int) -> Iterator[Batch]:
        """The partition in random order. With the setting `augment`, each epoch reads another variation."""
        s, rng = self.settings, context.rng(self.streams.order, epoch)
        order = rng.permutation(self._divide_once(context.partitions).indices[context.partition]).tolist()
        if self.streams.collate is not None:
            rng = context.rng(self.streams.collate, epoch)
        variation = context.round_number * s.local_epochs + epoch if s.augment else 0
        for indices in self._divide_epoch(order):
            if examples := self.data.train.read(indices, variation):
                batch = self.collate(examples, rng)
                yield AugmentedBatch(
                    batch.inputs, batch.targets, partial(self._read_originals, self.data.train, indices)
                )

    def _divide_epoch(self, order: list[int]) -> Iterator[list[int]]:
        size = self.settings.batch_size
        return (order[start : start + size] for start in iter_batch_starts(len(order), size))

    def _read_originals(self, dataset: Dataset[E], indices: Sequence[int]) -> Batch | None:
        examples = dataset.read(indices)
        return self.collate(examples) if examples else None

    def list_test_partition(self, partition: int, partitions: int) -> Sequence[int]:
        """The indices of the test examples that one client scores. Each example belongs to one client."""
        return range(partition, len(self.data.test), partitions)

    @contextmanager
    def use_test_partition(self, partition: int, partitions: int) -> Iterator[int]:
        """Context manager: `test_batches` has only the examples of `list_test_partition`. The result counts them."""
        self._test_indices = self.list_test_partition(partition, partitions)
        try:
            yield len(self._test_indices)
        finally:
            self._test_indices = None

    def test_batches(self, dataset: Dataset[E] | None = None) -> Iterator[Batch]:
        """The examples of the test set, or of another data set, in order."""
        dataset = self.data.test if dataset is None else dataset
        groups = None if dataset.independent else dataset.groups
        order = self._test_indices if self._test_indices and dataset is self.data.test else range(len(dataset))
        for start in iter_batch_starts(len(order), self.test_batch_size):
            indices = order[start : start + self.test_batch_size]
            if examples := dataset.read(indices):
                batch = self.collate(examples)
                if groups and len(examples) < len(indices):
                    indices = [index for index in indices if dataset.read([index])]
                aligned = len(indices) == batch.size  # a file may have changed since
                yield replace(batch, groups=[groups[i] for i in indices]) if groups and aligned else batch

    def create_optimizer(self, model: M, context: RoundContext) -> torch.optim.Optimizer:
        """The optimizer of the settings, for all parameters."""
        return create_optimizer(model.parameters(), self.settings, self.settings.lr_in_round(context.round_number))


class ClassificationTask(DatasetTask[C, M, Labelled]):
    """A classifier. It must define `datasets`, `encode`, `create_model` and `calibrate`."""

    loss_is_cross_entropy = False
    """Set this if a task's own `loss` is a cross-entropy that takes log-probabilities. `balance_classes` needs one."""

    def __init__(self, settings: C, seed: int) -> None:
        super().__init__(settings, seed)
        self.micro_batch = settings.micro_batch
        require(
            len(self.classes) > 1,
            f"a classifier needs at least two classes, found {', '.join(self.classes) or 'none'}; "
            "put each class into its own folder, or name the classes in workload.classes",
        )
        require(
            self.has_adjustable_loss or not settings.balance_classes,
            f"setting 'balance_classes': {type(self).__name__} has its own `loss`, `optimizer` or `train_batches`; "
            "remove the setting",
        )
        self._class_sizes = parse_class_sizes(settings.class_sizes, len(self.classes))

    @property
    def has_adjustable_loss(self) -> bool:
        """Whether the task trains with a cross-entropy, which can be balanced."""
        return (self.loss_is_cross_entropy or type(self).loss is ClassificationTask.loss) and as_task(self) is self

    @abstractmethod
    def encode(self, arrays: Array, rng: np.random.Generator | None = None) -> Tensor:
        """Turn examples (B, ...) into the network's input (T, B, ...). Training batches get `rng`, for augmentation."""

    def collate(self, examples: Sequence[Labelled], rng: np.random.Generator | None = None) -> Batch:
        arrays, labels = zip(*examples, strict=True)
        return Batch(self.encode(np.stack(arrays), rng), torch.tensor(labels))

    def loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """Mean cross-entropy in nats, from logits (B, classes) and class indices (B,)."""
        return nn.functional.cross_entropy(outputs, targets)

    def create_loss(self, model: M, context: RoundContext) -> Loss:
        """`loss`, adjusted to the setting `class_sizes`, or with `balance_classes` to the worker's own classes."""
        if not self.settings.balance_classes:
            adjusts = self._class_sizes and self.has_adjustable_loss
            is_plain = getattr(self.loss, "__func__", None) is ClassificationTask.loss
            loss = create_cross_entropy() if is_plain else self.loss
            return adjust_loss(loss, self._class_sizes) if adjusts else loss
        labels = self.data.train.labels[self._divide_once(context.partitions).indices[context.partition]]
        if len(np.unique(labels)) == 1:
            warn_once(
                "workload.balance_classes: a worker with examples of only one class changes nothing in the model; "
                "give it a few examples of another class"
            )
        return BalancedLoss(self.loss, labels, len(self.classes))

    def evaluate(self, model: M) -> dict[str, float]:
        """Accuracy and loss on the test set. Empty if it has no examples."""
        batches = self.test_batches()
        first = next(batches, None)
        return {} if first is None else evaluate_classifier(model, itertools.chain([first], batches), self.loss)

    def describe_predictions(self, model: M, examples: Sequence[Labelled]) -> list[str]:
        """For each example, the caption of a sample: the predicted class, its confidence and the true class."""
        if not examples:
            return []
        with evaluation_mode(model):
            confidences, predicted = model(self.collate(examples).inputs).softmax(dim=1).max(dim=1)
        rows = zip(examples, predicted.tolist(), confidences.tolist(), strict=True)
        return [describe_prediction(self.classes[label], self.classes[guess], p) for (_, label), guess, p in rows]


def parse_classes(setting: str) -> tuple[str, ...]:
    """The names in the setting `classes`. Raises `ConfigError` if they are malformed."""
    try:
        return parse_class_names(setting)
    except ValueError as error:
        raise ConfigError(f"setting 'classes': {error}") from None
