"""A workload that learns nothing. The duration of a step and the size of the model can be chosen.

The new model depends on the old model, the round, the part and the seed, bit for bit. So a run that did something wrong
ends with other weights.
"""

from __future__ import annotations

import gc
import sys
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import TYPE_CHECKING, Annotated

from neurofed import metrics
from support.testbed import probe
from workloads.base import Batch, FederatedTask, Workload
from workloads.settings import Range, from_preset

if TYPE_CHECKING:
    import torch

    from neuro_engine.network import SpikingNetwork

NAME, OBJECTS, THREADS = "stub", "objects", "threads"
_FEATURES, _CLASSES, _EXAMPLES = 4, 2, 3


@dataclass(frozen=True, slots=True)
class Settings:
    """Settings for `--set workload.KEY=VALUE`."""

    rounds: Annotated[int, Range(1)] = 5
    """Number of federated rounds, unless the run sets another."""
    model_bytes: Annotated[int, Range(0)] = 4096
    """Size of the ballast, which every step changes. The rest of the model has only a few numbers."""
    steps: Annotated[int, Range(1)] = 1
    """Number of training steps in a round."""
    step_s: Annotated[float, Range(0.0)] = 0.0
    """Duration of a step, in seconds."""
    census_rounds: Annotated[int, Range(0)] = 0
    """After so many evaluations, one also counts the objects and threads of its process. 0 means never."""


PRESETS: Mapping[str, Settings] = MappingProxyType({"small": Settings()})


class StubTask:
    """The task of the stub workload. Has the methods of `workloads.base.FederatedTask`."""

    epochs, precision = 1, "fp32"

    def __init__(self, settings: Settings, seed: int) -> None:
        self._settings, self._seed = settings, seed
        self._evaluations = 0

    def build_model(self) -> SpikingNetwork:
        """Build a model with ballast and a readout."""
        from support.testbed.stub_model import build

        return build(self._seed, self._settings.model_bytes, _FEATURES, _CLASSES)

    def calibrate(self, model: SpikingNetwork) -> None:
        """Do nothing: the model has no gains."""

    def partition_sizes(self, partitions: int) -> list[int]:
        """The same size for all partitions."""
        return [_EXAMPLES] * partitions

    def train_batches(self, partition: int, partitions: int, round_number: int, epoch: int) -> Iterator[Batch]:
        """Batches that depend on the seed, the part, the round and the step."""
        for step in range(self._settings.steps):
            time.sleep(self._settings.step_s)
            yield self._batch(partition, round_number, step)

    def test_batches(self) -> Iterator[Batch]:
        """One batch."""
        yield self._batch(0, 0, 0)

    def loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        """Cross-entropy."""
        import torch

        return torch.nn.functional.cross_entropy(outputs, targets)

    def optimizer(self, model: torch.nn.Module) -> torch.optim.Optimizer:
        """Gradient descent for the readout. The ballast is not a parameter."""
        import torch

        return torch.optim.SGD(model.parameters(), lr=0.1)

    def evaluate(self, model: torch.nn.Module) -> dict[str, float]:
        """One score, computed from the model."""
        scores = {metrics.LOSS: float(model.state_dict()["layers.readout.bias"][0])}
        self._evaluations += 1
        if self._settings.census_rounds and self._evaluations % self._settings.census_rounds == 0:
            sys._clear_type_cache()  # it keeps up to 4096 names of attributes, and fills slowly
            gc.collect()
            scores[OBJECTS] = sys.getallocatedblocks()
            scores[THREADS] = probe.count_own_threads_outside_pools()
        return scores

    def _batch(self, *position: int) -> Batch:
        import numpy as np
        import torch

        values = np.random.default_rng([self._seed, *position]).standard_normal((1, _EXAMPLES, _FEATURES), np.float32)
        return Batch(torch.from_numpy(values), torch.arange(_EXAMPLES) % _CLASSES)


@dataclass(frozen=True)
class StubWorkload:
    """The stub workload. Has the methods of `workloads.base.Workload`."""

    name: str = NAME
    summary: str = "no work: for benchmarks of the fleet"

    @property
    def presets(self) -> Mapping[str, Settings]:
        """Only `small`."""
        return PRESETS

    def settings(self, preset: str, overrides: Mapping[str, str]) -> Settings:
        """The settings of a preset with some values replaced. Errors are those of `workloads.base.Workload`."""
        return from_preset(PRESETS, preset, overrides)

    def prepare(self, settings: Settings, seed: int) -> FederatedTask:
        """Make the task."""
        return StubTask(settings, seed)


WORKLOAD: Workload[Settings] = StubWorkload()
"""The object that the entry point names."""
