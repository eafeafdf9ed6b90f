"""Rounds of a federation as in `neurofed run`, but in one process, and the duration of real rounds."""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Mapping

from benchmarks.support.ledger import Row
from neurofed import metrics
from server.aggregation.base import Update
from server.aggregation.fedavg import FEDAVG
from worker.trainer import Arrays, Trainer

ROUND = "one round of neurofed run"
"""Name of the row of `round_wall`."""


def quiet(_done: int, _steps: int, _numbers: Mapping[str, float]) -> None:
    """Ignore the progress."""


def federated_round(trainer: Trainer, arrays: Arrays, workers: int, number: int) -> Arrays:
    """Run one round of all workers.

    Args:
        trainer: trainer of the run. All workers use the same one.
        arrays: the global model.
        workers: number of parts into which the training set is divided.
        number: number of the round, from 1.

    Returns:
        The next global model.
    """
    state = FEDAVG.init(arrays, workers)
    for part in range(workers):
        result = trainer.train(arrays, part, workers, number, quiet)
        state = FEDAVG.add(state, Update(result.arrays, int(result.numbers[metrics.NUM_EXAMPLES])))
    return dict(FEDAVG.finish(state))


def round_wall(workload: str, preset: str, workers: int = 5) -> Row:
    """Duration of a round of `neurofed run` on this machine, with evaluation: the median of the first three."""
    with tempfile.TemporaryDirectory() as folder:
        asked = ("--workload", workload, "--preset", preset, "--workers", str(workers), "--rounds", "3")
        command = [sys.executable, "-m", "neurofed", "run", *asked, "--http", "off", "--out", folder, "--json"]
        done = subprocess.run(command, capture_output=True, text=True, check=True)
    walls = [view["wall_s"] for view in json.loads(done.stdout)["rounds"]]
    return {"round_wall_s": statistics.median(walls), "cores": os.cpu_count()}
