"""The adapter for tasks that only have the methods of `workloads.base.FederatedTask`."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from workloads.task.base import AnyTask, BaseTask, Upscaler, adapt_upscale
from workloads.task.round import LocalTraining, Loss, RoundContext

if TYPE_CHECKING:
    from torch.optim import Optimizer

    from neuro_engine.network import SpikingNetwork
    from workloads.base import Batch, FederatedTask

_FORWARDED = (
    *("build_model", "train_batches", "optimizer", "loss"),
    *("batches_in_pass", "use_own_data", "head_names", "personal", "samples", "file_input", "file_answer"),
    *("upgrade_weights", "sums", "private_head", "constant_names", "measure_clip_s"),
)
"""Methods of a plug-in that replace those of `BaseTask`, if it has them."""


class _PluginTask(BaseTask[None, "SpikingNetwork"]):
    """Adapts a task that has the methods of `FederatedTask`, and any of the optional ones."""

    def __init__(self, plugin: FederatedTask) -> None:
        super().__init__(None, 0)
        self.plugin = plugin
        for name in _FORWARDED:
            if callable(method := getattr(plugin, name, None)):
                setattr(self, name, method)
        self._read_attributes()

    def _read_attributes(self) -> None:
        for name in ("epochs", "precision", "micro_batch", "measures_norms"):
            setattr(self, name, getattr(self.plugin, name, getattr(BaseTask, name)))

    @property
    def takes_own_data(self) -> bool:
        return hasattr(self.plugin, "use_own_data")

    @property
    def classes(self) -> tuple[str, ...]:
        reading = self.file_input()
        return reading.classes if reading else ()

    def upscaler(self) -> Upscaler | None:
        upscale = getattr(self.plugin, "upscale", None)
        return None if upscale is None else adapt_upscale(upscale)

    def create_model(self) -> SpikingNetwork:
        return self.plugin.build_model()

    def calibrate(self, model: SpikingNetwork) -> None:
        self.plugin.calibrate(model)

    def partition_sizes(self, partitions: int) -> list[int]:
        return self.plugin.partition_sizes(partitions)

    def epoch_batches(self, context: RoundContext, epoch: int) -> Iterator[Batch]:
        return iter(self.plugin.train_batches(context.partition, context.partitions, context.round_number, epoch))

    def create_loss(self, model: SpikingNetwork, context: RoundContext) -> Loss:
        return self.plugin.loss

    def create_optimizer(self, model: SpikingNetwork, context: RoundContext) -> Optimizer:
        return self.plugin.optimizer(model)

    def evaluate(self, model: SpikingNetwork) -> dict[str, float]:
        return self.plugin.evaluate(model)

    def start_round(self, *arguments: Any, **options: Any) -> LocalTraining:
        self._read_attributes()  # they may depend on the private data
        return super().start_round(*arguments, **options)

    def _round_batches(self, context: RoundContext) -> Iterator[Batch]:
        """Start all epochs before the first step, as they do if all batches are created first.

        A plug-in may seed the random numbers of its loss at the start of an epoch. Both ways give the same weights.
        """
        if self.batches_in_pass(context.partition, context.partitions) is None:
            return super()._round_batches(context)
        epochs = [self.epoch_batches(context, epoch) for epoch in range(context.epochs)]
        started = [itertools.chain(list(itertools.islice(batches, 1)), batches) for batches in epochs]
        return itertools.chain.from_iterable(started)


def as_task(task: FederatedTask | AnyTask) -> AnyTask:
    """The task itself if it is a `BaseTask`, and else an adapter. No other code asks which methods a task has."""
    # `start_round` would bypass these two methods, so a subclass that replaces them is adapted too.
    inherited = all(getattr(type(task), name, None) is vars(BaseTask)[name] for name in ("train_batches", "optimizer"))
    return task if isinstance(task, BaseTask) and inherited else _PluginTask(task)
