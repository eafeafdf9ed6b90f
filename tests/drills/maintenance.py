"""Planned maintenance in the middle of a run, on a busy machine: does the run end with the weights of a whole one?

Compose starts deploy/compose.yaml on the container engine that DOCKER_HOST names, with images that were built before.
While containers start, a process for each core computes without a pause. Each run has a random disturbance:

- `down and up`: all containers are removed and made again;
- `rolling restart`: each worker is restarted after the one before it is back;
- `changed limit`: the workers get another memory limit, so Compose makes their containers again.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import random
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from support.results import finish, make_parser, must

from drills.container_faults import LONG, Events, await_end, model_digests, start_long_run, submit, wait_for_all
from neurofed.cluster.containers import connect, engine_errors
from neurofed.cluster.federation import ContainerFederation
from neurofed.cluster.layout import ClusterLayout

_NAME = "neurofed-maintenance"
_COMPOSE = Path(__file__).parents[2] / "deploy/compose.yaml"
_SEED = 3
_PATIENCE_S = 1800.0
_MEMORY = ("1g", "900m")


class _Fleet:
    """The containers of deploy/compose.yaml, as a project of their own."""

    def __init__(self) -> None:
        self.client, self.plan = connect(), ClusterLayout(_NAME)
        self.federation = ContainerFederation(self.client, _NAME)
        self.memory = _MEMORY[0]

    def compose(self, *words: str) -> bool:
        """Run a command of Compose. Returns whether it succeeded."""
        command = ["docker", "compose", "--file", str(_COMPOSE), "--project-name", _NAME, *words]
        variables = os.environ | {"NEUROFED_WORKER_MEMORY": self.memory}
        done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
        if done.returncode:
            print(f"{' '.join(words)}: {done.stderr[-500:]}")
        return done.returncode == 0

    def up(self) -> bool:
        """Start what is missing while each core is busy. Returns whether all containers became healthy."""
        with _keep_cores_busy():
            return self.compose("up", "--detach", "--no-build", "--wait")


def _down_and_up(fleet: _Fleet) -> bool:
    return fleet.compose("down") and fleet.up()


def _rolling_restart(fleet: _Fleet) -> bool:
    for index in range(1, fleet.plan.workers + 1):
        with engine_errors("restarting a worker"):
            fleet.federation.worker(f"worker-{index}").restart()
        wait_for_all(fleet.federation, fleet.plan)
    return True


def _changed_limit(fleet: _Fleet) -> bool:
    fleet.memory = next(size for size in _MEMORY if size != fleet.memory)
    return fleet.up()


_DISTURBANCES = {"down and up": _down_and_up, "rolling restart": _rolling_restart, "changed limit": _changed_limit}


def _train_with_disturbance(
    fleet: _Fleet, run_id: str, name: str, pause_s: float, expected: Sequence[str]
) -> dict[str, Any]:
    """Train with a disturbance some time after the first task. Returns the row of this run."""
    start_long_run(fleet.federation, fleet.plan, run_id, *LONG)
    time.sleep(pause_s)
    begun_s, begun_unix_s = time.monotonic(), time.time()
    healthy = _DISTURBANCES[name](fleet)
    took_s = time.monotonic() - begun_s
    events = await_end(fleet.federation, fleet.plan, run_id, _PATIENCE_S)
    equal = model_digests(events) == list(expected)
    ending = next(event["run_finished"] for event in events if "run_finished" in event)
    row = {"run": run_id, "what": name, "after_s": pause_s, "took_s": took_s, "healthy": healthy, "equal": equal}
    row["during_run"] = begun_unix_s < _find_time_s(events, "run_finished")
    print(row | {"reason": ending.get("reason", "")}, flush=True)
    return row


def _find_time_s(events: Events, kind: str) -> float:
    """The Unix time of the first event of a kind."""
    return next(float(event["time_unix_s"]) for event in events if kind in event)


def _compute() -> None:
    while True:
        pass


@contextlib.contextmanager
def _keep_cores_busy() -> Iterator[None]:
    """Keep each core busy with other work."""
    others = [multiprocessing.Process(target=_compute, daemon=True) for _ in range(os.cpu_count() or 1)]
    for process in others:
        process.start()
    try:
        yield
    finally:
        for process in others:
            process.terminate()


def _drill(runs: int) -> list[dict[str, Any]]:
    fleet, chance = _Fleet(), random.Random(_SEED)
    fleet.compose("down", "--volumes")
    try:
        if not fleet.up():
            raise RuntimeError("the containers did not become healthy")
        submit(fleet.federation, fleet.plan, "whole", *LONG)
        events = await_end(fleet.federation, fleet.plan, "whole", _PATIENCE_S)
        # The first round includes the workers' cold start, which the later runs do not have
        later_rounds_s = _find_time_s(events, "run_finished") - _find_time_s(events, "round_aggregated")
        rows = []
        for k in range(runs):
            name, pause_s = chance.choice(list(_DISTURBANCES)), chance.uniform(0, later_rounds_s / 2)
            rows.append(_train_with_disturbance(fleet, f"run-{k}", name, pause_s, model_digests(events)))
        return rows
    finally:
        fleet.compose("down", "--volumes")


def _check_targets(rows: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    ups = [row["healthy"] for row in rows if row["what"] != "rolling restart"]
    return [
        must("disturbances that began during their run", sum(row["during_run"] for row in rows), "==", len(rows)),
        must("disturbed runs with the weights of a whole run", sum(row["equal"] for row in rows), "==", len(rows)),
        must("`up --wait` on busy cores: healthy", sum(ups), "==", len(ups)),
    ]


def main() -> None:
    """Run the drill."""
    given = make_parser(__doc__)
    given.add_argument("--runs", type=int, default=20, help="number of disturbed runs")
    options = given.parse_args()
    rows = _drill(2 if options.quick else options.runs)
    finish("maintenance", options, [_SEED], rows, _check_targets(rows))


if __name__ == "__main__":
    main()
