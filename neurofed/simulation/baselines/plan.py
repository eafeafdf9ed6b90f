"""Which baselines a run gets, and how many steps each trains in each round."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from neurofed import metrics
from neurofed.errors import CheckpointError, ConfigError
from neurofed.local_fleet import LocalData
from neurofed.report.baselines import FEDERATED, POOLED
from neurofed.storage.run_folder import CHECKPOINTS_FOLDER
from neurofed.v1.monitor_pb2 import BaselinesPlanned, Snapshot
from server.rounds.checkpoint import CheckpointStore

MAX_ALONE: Final = 10
"""Most workers that are trained alone. Those with the most steps are chosen, because they are the hardest to beat."""


class Baseline(NamedTuple):
    """A model to train and score.

    Attributes:
        name: a worker, `POOLED`, or `FEDERATED` for the run's own model, which is only scored.
        steps: number of training steps in each round.
        partition: its part of the data.
        partitions: number of parts.
        model_round: for `FEDERATED`, the round whose model the run has chosen; None for its last.
    """

    name: str
    steps: Sequence[int] = ()
    partition: int = 0
    partitions: int = 1
    model_round: int | None = None


class Progress(NamedTuple):
    """How far a baseline is: its round, its steps so far, and its scores after some rounds."""

    name: str
    round: int
    steps: int
    curve: Sequence[tuple[int, Mapping[str, float]]]


def plan_baselines(folder: Path, snapshot: Snapshot, data: LocalData | None) -> tuple[BaselinesPlanned, list[Baseline]]:
    """The baselines of a completed run, the longest first, and the event that announces them.

    In each round, each may take the steps of all workers together.

    Raises:
        CheckpointError: if the run has no checkpoint.
        ConfigError: if a worker's data are not on this machine, or the workers' steps are not known.
    """
    run = snapshot.spec
    steps: dict[str, list[int]] = defaultdict(lambda: [0] * run.rounds)
    for view in snapshot.rounds:
        for worker in view.workers:
            if count := int(worker.metrics.get(metrics.STEPS, 0)):
                steps[worker.name][view.round - 1] = count
    if not run.rounds:
        raise ConfigError(f"--baselines: {snapshot.run_id!r} has no training rounds: start a new run with --baselines")
    if not steps:
        raise ConfigError(f"--baselines: no worker of {snapshot.run_id!r} has reported its steps: start a new run")
    checkpoint = CheckpointStore(folder / CHECKPOINTS_FOLDER).newest()
    if checkpoint is None:
        raise CheckpointError(f"{folder} has no checkpoint, so its baselines cannot be trained: start a new run")
    if data and (absent := [path.name for path in map(data.find_folder, steps) if not path.is_dir()]):
        raise ConfigError(f"--baselines needs the data of all workers, but {data.folder} has no folder {absent[0]}")
    partitions = checkpoint.state["parts"]  # a worker that another has replaced is not there any more
    busiest = sorted(steps.keys() & partitions.keys(), key=lambda name: (-sum(steps[name]), len(name), name))
    count = max(run.workers, len(partitions))
    total = [sum(column) for column in zip(*steps.values(), strict=True)]
    alone = [Baseline(name, total, partitions[name], count) for name in busiest[:MAX_ALONE]]
    baselines = [Baseline(POOLED, total), *alone]
    planned = BaselinesPlanned(steps={one.name: sum(one.steps) for one in baselines}, equal_steps=True)
    chosen = snapshot.hand_over.model_round if snapshot.hand_over.automatic else None
    return planned, [Baseline(FEDERATED, model_round=chosen), *baselines]
