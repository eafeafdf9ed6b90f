"""Kills and freezes processes at random points. The run must still end with the same weights as without faults."""

from __future__ import annotations

import random
import time
from collections import Counter
from dataclasses import dataclass
from typing import Any

from neurofed.errors import RunFailedError
from neurofed.v1.control_pb2 import RunSpec
from support.testbed.processes import Fleet, stub_run

_KILLS_PER_RUN = 10
_EARLY = 0.2
"""Fraction of the kills that hit an aggregator while it starts or waits for its workers."""
_START_S, _ROUND_S = 2.5, 0.2
"""Approximate time in seconds that an aggregator needs to start, and that a round takes."""


@dataclass(frozen=True, slots=True)
class ReferenceRun:
    """A run without faults, for comparison: its settings, and the digests of its models."""

    run: RunSpec
    digests: list[str]


def train_reference(fleet: Fleet, run_id: str, run: RunSpec) -> ReferenceRun:
    """Train a run without faults.

    Raises:
        RunFailedError: if it fails.
    """
    fleet.submit(run_id, run)
    digests = fleet.finish(run_id)
    if not digests:
        raise RunFailedError(f"the run {run_id} without faults failed: see its log")
    return ReferenceRun(run, digests)


def short_rounds(fleet: Fleet, rounds: int) -> RunSpec:
    """Settings for short rounds that still train long enough for a fault to hit the training."""
    return stub_run(len(fleet.workers), rounds, steps=3, step_s=0.01)


def aggregator_kills(fleet: Fleet, kills: int, rng: random.Random, known: ReferenceRun) -> dict[str, Any]:
    """Kill the aggregator with SIGKILL at random points and start it again, several times in a run.

    Returns:
        A row. `survived` counts the kills in runs that had the correct weights in every round.
    """
    survived = done = runs = 0
    hit: Counter[str] = Counter()
    while done < kills:
        runs += 1
        run_id, strikes = f"aggregator-killed-{runs}", 0
        fleet.submit(run_id, known.run)
        while strikes < min(_KILLS_PER_RUN, kills - done) and not fleet.is_finished(run_id):
            hit[_kill_aggregator_once(fleet, run_id, rng)] += 1
            strikes += 1
        done += strikes
        survived += strikes * (fleet.finish(run_id) == known.digests)
    return {
        "count": done,
        "survived": survived,
        "runs": runs,
        "last_event_before": dict(hit.most_common()),
    }


def _kill_aggregator_once(fleet: Fleet, run_id: str, rng: random.Random) -> str:
    """Kill the aggregator once and start it again. Returns the kind of the last event before."""
    if rng.random() < _EARLY:
        time.sleep(rng.uniform(0.0, _START_S))
    else:
        fleet.wait_for(run_id, "round_started", fleet.count(run_id, "round_started") + 1)
        time.sleep(rng.uniform(0.0, 2 * _ROUND_S))
    fleet.aggregator.kill()
    kind = fleet.events(run_id)[-1].kind
    fleet.start_aggregator(wait=False)
    return kind


def worker_kills(fleet: Fleet, kills: int, rng: random.Random, known: ReferenceRun) -> dict[str, Any]:
    """Kill workers with SIGKILL at random points and start them again, several times in a run."""
    done = runs = finished = same = 0
    while done < kills:
        runs += 1
        run_id, strikes = f"worker-killed-{runs}", 0
        fleet.submit(run_id, known.run)
        while strikes < min(2 * _KILLS_PER_RUN, kills - done) and not fleet.is_finished(run_id):
            fleet.wait_for(run_id, "round_started", fleet.count(run_id, "round_started") + 1)
            time.sleep(rng.uniform(0.0, _ROUND_S))
            fleet.restart_worker(rng.randrange(len(fleet.workers)))
            strikes += 1
        done += strikes
        digests = fleet.finish(run_id)
        finished += bool(digests)
        same += digests == known.digests
    return {"count": done, "runs": runs, "finished": finished, "equal": same}


def freeze_processes(fleet: Fleet, seconds: float, known: ReferenceRun) -> dict[str, Any]:
    """Freeze the aggregator, then a worker, in the middle of a run (SIGSTOP), and let them continue after some time."""
    run_id = f"frozen-{seconds:g}-s"
    fleet.submit(run_id, known.run)
    for child in (fleet.aggregator, fleet.workers[0]):
        fleet.wait_for(run_id, "round_started", fleet.count(run_id, "round_started") + 2)
        child.freeze(seconds)
    return {
        "count": 2,
        "equal": int(fleet.finish(run_id) == known.digests),
        "runs": 1,
    }
