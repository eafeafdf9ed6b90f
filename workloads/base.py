"""Interfaces of a workload: a model, its data, and how the data are divided among the workers.

A workload is installed through the entry-point group `neurofed.workloads`, which names an object that satisfies
`Workload`. Its module must not import torch, so that listing workloads and reading settings stays fast. `prepare` may
import anything.

Workers and the aggregator never exchange data or random states. Each of them calls `prepare(settings, seed)` and must
get the same task. Everything that a task returns must therefore depend only on its arguments, the settings and the
seed.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol, TypeVar, runtime_checkable

from neurofed import metrics
from neurofed.errors import ConfigError
from neurofed.scoring.scores import Evaluation, Tally

if TYPE_CHECKING:
    import torch

    from neuro_engine.network import SpikingNetwork


class HasRounds(Protocol):
    """The settings that every workload has."""

    @property
    def rounds(self) -> int:
        """Number of federated rounds, unless the run sets another."""


S = TypeVar("S", bound=HasRounds)


@dataclass(frozen=True, slots=True)
class Batch:
    """Examples that are used together for training or evaluation."""

    inputs: torch.Tensor
    """(T, B, C, H, W) float32 with time first: one frame per time step of the network."""
    targets: torch.Tensor
    """(B,) int64 class numbers."""
    groups: Sequence[Hashable] | None = field(default=None, kw_only=True)
    """For evaluation: the scene or session of each example. None if the examples are independent."""

    @property
    def size(self) -> int:
        """Number of examples, B."""
        return self.targets.shape[0]

    def without_augmentation(self) -> Batch:
        """The same examples as they are stored. `--replay` tells examples apart by them."""
        return self


class FederatedTask(Protocol):
    """What a run trains: a workload with fixed settings and a fixed seed.

    A task whose loss is a mean over the examples may also have an attribute `micro_batch`, see `CoreGroup`.
    """

    @property
    def epochs(self) -> int:
        """Number of epochs that a worker trains in each round."""

    @property
    def precision(self) -> str:
        """Number format in which workers train, see `neuro_engine.precision`."""

    def build_model(self) -> SpikingNetwork:
        """Build the initial model. Its parameters are the same at every call and on every machine."""

    def calibrate(self, model: SpikingNetwork) -> None:
        """Set the gain of each layer in place. Called once, on the initial global model.

        Use data that every machine can generate and that belongs to no partition.
        """

    def partition_sizes(self, partitions: int) -> list[int]:
        """Number of training examples in each of `partitions` partitions.

        Raises:
            ConfigError: if there are fewer examples than partitions.
        """

    def train_batches(self, partition: int, partitions: int, round_number: int, epoch: int) -> Iterator[Batch]:
        """One epoch of a partition. The order must depend only on the seed and the four arguments.

        Args:
            partition: number of the partition, from 0.
            partitions: number of partitions of the training set.
            round_number: number of the round, from 1.
            epoch: number of the epoch within the round, from 0 to `epochs - 1`.
        """

    def loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        """Mean loss of a batch, as a scalar, from the model's outputs (B, classes) and the targets (B,)."""

    def optimizer(self, model: torch.nn.Module) -> torch.optim.Optimizer:
        """Make a new optimizer. A worker makes one for each round, so that no state is kept between rounds."""

    def evaluate(self, model: torch.nn.Module) -> dict[str, float]:
        """Scores on the test set, with names from `neurofed.metrics`."""


@runtime_checkable
class CountsBatches(Protocol):
    """An optional method of a task whose batches are generated one by one, so that a worker never holds all of them."""

    def batches_in_pass(self, partition: int, partitions: int) -> int:
        """Number of batches that `train_batches` returns for a partition. It may return fewer, but never more."""


@runtime_checkable
class Workload(Protocol[S]):
    """An installed workload. `S` is the type of its settings, a frozen dataclass."""

    @property
    def name(self) -> str:
        """Name of the workload. It is also the name of its entry point."""

    @property
    def summary(self) -> str:
        """One line for the list of workloads."""

    @property
    def presets(self) -> Mapping[str, S]:
        """Settings by preset name. `small` is the default and must exist."""

    def settings(self, preset: str, overrides: Mapping[str, str]) -> S:
        """The settings of a preset, with some values replaced.

        Args:
            preset: a key of `presets`.
            overrides: values as text by setting, for example `{"lr": "0.01"}`.

        Raises:
            UnknownNameError: if there is no such preset.
            UnknownSettingError: if there is no such setting.
            ConfigError: if a value has the wrong type or is out of range.
        """

    def prepare(self, settings: S, seed: int) -> FederatedTask:
        """Make the task. The same arguments must give the same task on every machine."""


def predict_classes(outputs: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """The class with the highest score, for scoring. If that score is not finite, a wrong class is counted."""
    wrong = (labels.long() + 1) % outputs.shape[1]
    return outputs.argmax(dim=1).where(outputs.amax(dim=1).isfinite(), wrong)


def _flatten_column(targets: torch.Tensor) -> torch.Tensor:
    return targets.flatten() if targets.numel() == len(targets) else targets


def evaluate_classifier(
    model: torch.nn.Module,
    batches: Iterable[Batch],
    loss: Callable[[torch.Tensor, torch.Tensor], torch.Tensor],
    tally: Tally | None = None,
    find_labels: Callable[[torch.Tensor], torch.Tensor] = _flatten_column,
) -> Evaluation:
    """Compute the accuracy and the mean loss of a classifier, without gradients.

    Args:
        model: maps (T, B, C, H, W) to (B, classes). Afterwards it is in the same mode as before.
        batches: batches with at least one example.
        loss: mean loss of a batch.
        tally: counts the predictions, if they are part of a larger test set.
        find_labels: gives the class numbers in the targets of a batch. By default they may be in a column.

    Returns:
        `accuracy` and `loss`, both as means over the examples. They carry the scores of the tally, with numbers as
        the names of the classes.

    Raises:
        ConfigError: if there are no examples.
    """
    import torch

    from neuro_engine.batch_prediction import predict_batch

    training = model.training
    model.eval()
    correct, total, loss_sum, classes, tally = 0, 0, 0.0, 0, tally or Tally()
    with torch.no_grad():
        for batch in batches:
            outputs = predict_batch(model, batch.inputs)
            loss_sum += float(loss(outputs, batch.targets)) * batch.size
            labels, classes = find_labels(batch.targets), outputs.shape[1]
            predicted = predict_classes(outputs, labels)
            correct += int((predicted == labels).sum())
            total += batch.size
            if predicted.shape == labels.shape == (batch.size,):
                confidences = outputs.float().softmax(1).amax(1).nan_to_num()
                tally.add(labels.long().tolist(), predicted.tolist(), batch.groups, confidences.tolist())
    model.train(training)
    if not total:
        raise ConfigError("the test set is empty")
    scores = tally.compute_scores([str(index) for index in range(classes)])
    return Evaluation({metrics.ACCURACY: correct / total, metrics.LOSS: loss_sum / total}, scores)
