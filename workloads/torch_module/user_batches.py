"""What `Run.model` and `Run.task` return for a user's module. Both have batches as the user's DataLoader gives them.

Within a run, time comes first. A tensor does not show which order it has, so no function takes both.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, cast

from torch import Tensor, nn
from torch.optim import Optimizer

from neuro_engine.built_in import mark_workload_module
from neuro_engine.network import SpikingNetwork
from neurofed.scoring.scores import Evaluation
from workloads.base import Batch
from workloads.data.torch_datasets import Pair
from workloads.torch_module.task import ModuleTask


@mark_workload_module
class BatchNetwork(nn.Module):
    """A network that takes the user's batches, and returns the scores (B, outputs).

    Attributes:
        network: takes what `ExampleSpec.encode` returns.
    """

    def __init__(self, network: nn.Module, task: ModuleTask) -> None:
        super().__init__()
        self.network = network
        self._spec = task.example_spec
        self._require_readout = None if task.prepared.has_readout else task.prepared.require_readout

    def forward(self, *inputs: Any, **named: Any) -> Tensor:
        """Score a batch as a DataLoader gives it, or an array or list of examples."""
        if self._require_readout:
            self._require_readout()
        batch: Any = named or (inputs[0] if len(inputs) == 1 else inputs)
        encode = self._spec.encode_batch if isinstance(batch, Tensor | tuple | dict) else self._spec.encode
        scores: Tensor = self.network(encode(batch))
        return scores


class BatchTask:
    """A `ModuleTask` whose models are `BatchNetwork`s, and whose batches fit these. All else is the task's own."""

    def __init__(self, task: ModuleTask) -> None:
        self._task = task

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_task"), name)

    def build_model(self) -> BatchNetwork:
        """See `workloads.base.FederatedTask`."""
        return BatchNetwork(self._task.build_model(), self._task)

    def calibrate(self, model: nn.Module) -> None:
        """See `workloads.base.FederatedTask`."""
        self._task.calibrate(_unwrap(model))

    def optimizer(self, model: nn.Module) -> Optimizer:
        """See `workloads.base.FederatedTask`."""
        return self._task.optimizer(_unwrap(model))

    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """See `workloads.base.FederatedTask`."""
        return self._task.evaluate(_unwrap(model))

    def score(self, model: nn.Module) -> Evaluation:
        """See `workloads.task.BaseTask`."""
        return self._task.score(_unwrap(model))

    def train_batches(self, partition: int, partitions: int, round_number: int, epoch: int) -> Iterator[Batch]:
        """See `workloads.base.FederatedTask`."""
        return self._decode(self._task.train_batches(partition, partitions, round_number, epoch))

    def test_batches(self) -> Iterator[Batch]:
        """The examples that the run has scored."""
        return self._decode(self._task.test_batches())

    def collate(self, examples: Sequence[Pair]) -> Batch:
        """A batch of some examples of `data`."""
        return next(self._decode([self._task.collate(examples)]))

    def _decode(self, batches: Iterable[Batch]) -> Iterator[Batch]:
        return (Batch(self._task.example_spec.decode_batch(batch.inputs), batch.targets) for batch in batches)


def _unwrap(model: nn.Module) -> SpikingNetwork:
    return cast("SpikingNetwork", model.network if isinstance(model, BatchNetwork) else model)
