"""Last sums: after training, a linear discriminant of all workers' features replaces a network's last linear layer.

Workers with different classes pull that layer apart, but their mean features stay useful. The totals do not depend on
who has which example. The model gets no further tensors, and no detector of unknown inputs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

import torch
from torch import Tensor, nn

from neuro_engine.layers import Readout
from neuro_engine.network import SpikingNetwork
from workloads.dataset_task import ClassificationTask
from workloads.pretrained.statistics import Batches, FeatureStatistics, Sums
from workloads.task import M, SumsMethod

MAX_FEATURES: Final = 2048
"""The sums grow with the square of the features. So many take 17 MB on each worker. A wider layer has none."""
Progress: TypeAlias = Callable[[int, int], None]


class LastLayer(NamedTuple):
    """A layer whose logits are `gain * (weight @ features + bias)`.

    Attributes:
        weight: (classes, features).
        bias: (classes,).
        limit: the largest magnitude of a feature. Larger ones are clipped in the sums.
        gain: such as the number of time steps over which the layer's outputs are added up.
    """

    weight: Tensor
    bias: Tensor
    limit: float
    gain: float = 1.0

    def create_statistics(self) -> FeatureStatistics:
        """What adds up this layer's features, and reads their totals."""
        classes, features = self.weight.shape
        return FeatureStatistics(features, classes, self.limit)

    @torch.no_grad()
    def refit(self, totals: Sums, *, balanced: bool | None) -> None:
        """Set weight and bias in place. Raises `UpdateError` if no examples can have these totals."""
        statistics = self.create_statistics()
        head = statistics.apply_totals(0, totals, balanced=balanced, discriminant=True)
        assert head is not None
        weight = head.weight / statistics.scale
        self.weight.copy_(weight / self.gain)
        self.bias.copy_((head.bias - weight @ statistics.mean) / self.gain)


def create_last_sums(
    find_layer: Callable[[M], LastLayer],
    read_features: Callable[[M, int, int, Progress], Batches],
    *,
    balanced: bool | None,
) -> SumsMethod[M]:
    """The one step that refits a model's last layer.

    Args:
        find_layer: finds it in a model.
        read_features: yields its inputs and their classes, for a model, a partition and the number of partitions.
        balanced: whether the layer treats all classes as equally frequent. With None, if they are uneven.
    """

    def list_sizes(model: M) -> Sequence[int]:
        layer = find_layer(model)
        if layer.weight.shape[1] > MAX_FEATURES:
            return ()
        return layer.create_statistics().sum_sizes[:1]

    def compute(model: M, step: int, partition: int, partitions: int, report: Progress) -> Sums:
        statistics = find_layer(model).create_statistics()
        return statistics.compute_sums(step, read_features(model, partition, partitions, report))

    def apply_totals(model: M, _step: int, totals: Sums) -> None:
        find_layer(model).refit(totals, balanced=balanced)

    def count_classes(model: M, totals: Sums) -> Sums:
        return find_layer(model).create_statistics().count_classes(totals)

    return SumsMethod(
        list_sizes, compute, apply_totals, before_training=False, after_training=True, count_classes=count_classes
    )


def weigh_time_steps(readout: Readout, steps: int) -> Tensor:
    """(T,) the factor with which each time step's current is in a readout's mean membrane."""
    powers: Tensor = readout.spec.neuron.leak ** torch.arange(steps, dtype=torch.float32)
    return powers.cumsum(0).flip(0) / steps


def create_readout_sums(task: ClassificationTask[Any, M], steps: int, limit: float) -> SumsMethod[M]:
    """The last sums of a task whose network ends in a `Readout`, which gets `steps` inputs of at most `limit`."""

    def find_layer(model: M) -> LastLayer:
        readout = _get_readout(model)
        return LastLayer(readout.weight, readout.bias, limit, float(weigh_time_steps(readout, steps).sum()))

    def read_features(model: M, partition: int, partitions: int, report: Progress) -> Iterator[tuple[Tensor, Tensor]]:
        indices = task.partition_indices(partitions)[partition].tolist()
        size = task.micro_batch or task.test_batch_size
        for start in range(0, len(indices), size):
            if examples := task.data.train.read(indices[start : start + size]):
                batch = task.collate(examples)
                yield _compute_features(model, batch.inputs), batch.targets
            report(min(start + size, len(indices)), len(indices))

    return create_last_sums(find_layer, read_features, balanced=task.settings.balances_head)


def _get_readout(model: SpikingNetwork) -> Readout:
    *_, last = model.layers.values()
    assert isinstance(last, Readout)
    return last


def _compute_features(model: SpikingNetwork, inputs: Tensor) -> Tensor:
    """(B, F) the readout's inputs, averaged over time as it weighs them."""
    readout = _get_readout(model)
    seen: list[Tensor] = []

    def keep(_layer: nn.Module, arguments: tuple[Tensor]) -> None:
        seen.append(arguments[0].float().cpu())

    with readout.register_forward_pre_hook(keep):
        model(inputs)
    (spikes,) = seen
    factors = weigh_time_steps(readout, len(spikes))
    return torch.einsum("t,tbf->bf", factors / factors.sum(), spikes)
