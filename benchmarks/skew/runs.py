"""Simulated runs on a subset, whose models are scored before and after their last sums."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast
from unittest import mock

from benchmarks.pretrained.federation import describe_run, simulate
from benchmarks.skew.subsets import Subset
from neuro_engine.network import SpikingNetwork
from neurofed import metrics
from server.sums import steps
from workloads.dataset_task import ClassificationTask
from workloads.own_data import OwnData, list_examples
from workloads.training.parameters import load_state, state_arrays


def use_folder(task: ClassificationTask[Any, Any], folder: Path, *, held_out: bool) -> None:
    """Give a task all examples of a folder, for testing or for training."""
    examples = list_examples(folder, task.settings.takes)
    task.use_own_data(OwnData(folder, [example._replace(held_out=held_out) for example in examples]))


@dataclass(frozen=True, slots=True)
class TrainedRun:
    """The model that a run has `kept`, and the `averaged` one that it had before any last sums."""

    task: ClassificationTask[Any, Any]
    kept: SpikingNetwork
    averaged: SpikingNetwork
    energy_j: float
    bytes_up: int

    def use_folder(self, folder: Path, *, held_out: bool) -> None:
        """See `use_folder`."""
        use_folder(self.task, folder, held_out=held_out)

    def score(self, folder: Path) -> tuple[float, float]:
        """The accuracies of both models."""
        self.use_folder(folder, held_out=True)
        return self.task.evaluate(self.kept)[metrics.ACCURACY], self.task.evaluate(self.averaged)[metrics.ACCURACY]


@contextmanager
def train(subset: Subset, parts: Path, seed: int, settings: Mapping[str, str], mu: float = 0.0) -> Iterator[TrainedRun]:
    """Context manager: a run of the subset's preset on the workers' folders. With `mu`, the rule is FedProx."""
    spec = describe_run(subset.preset, seed, {**subset.settings, **settings}, subset.workload)
    spec.workers = len(list(parts.iterdir()))
    if mu:
        spec.strategy = "fedprox"
        spec.strategy_settings["mu"] = str(mu)
    apply_steps = steps.apply_steps
    before_sums = {}

    def watch_sums(task: Any, network: SpikingNetwork, collect: Any, **options: bool) -> str:
        if options["is_trained"]:  # no run stores this model, and a second run would double the time
            before_sums.update({name: array.copy() for name, array in state_arrays(network).items()})
        return apply_steps(task, network, collect, **options)

    with tempfile.TemporaryDirectory() as temporary, mock.patch.object(steps, "apply_steps", watch_sums):
        run = simulate(spec, parts, Path(temporary, "run"))
        task = cast("ClassificationTask[Any, Any]", run.task())
        kept = cast(SpikingNetwork, run.model())
        averaged = task.build_model()
        load_state(averaged, before_sums or state_arrays(kept))
        final = run.report["final"]
        yield TrainedRun(task, kept, averaged, final["energy_j"], final["bytes_up"])
