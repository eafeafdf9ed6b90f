"""Drills: faults of workers and of the aggregator, caused in real containers. See `drills.deploy`."""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from typing import Any

from neurofed.cluster import faults
from neurofed.cluster.containers import engine_errors
from neurofed.cluster.federation import ContainerFederation
from neurofed.cluster.layout import NUMBER_LABEL, ClusterLayout

_PATIENCE_S = 300.0
LONG = ("--preset", "tiny", "--seed", "3", "--rounds", "4", "--set", "workload.local_epochs=64")
"""A run that lasts several seconds even on a fast machine, so that a drill can see it train and then cause a fault."""
_SLOW_KBIT = 2000

Events = list[dict[str, Any]]


def run_drills(client: Any, federation: ContainerFederation, plan: ClusterLayout) -> dict[str, float]:
    """Cause each fault in a federation of five workers, and count the effects.

    Args:
        client: client of the container engine.
        federation: the federation. Its workers have joined.
        plan: the plan of the federation.

    Returns:
        For each drill, the updates of the last round, the rounds with the same model, or 1 if it had the expected
        result.
    """
    numbers = {}
    start_long_run(federation, plan, "killed", *LONG, "--rounds", "12")  # it must outlast the worker's restart
    faults.kill(federation.worker("worker-2"))
    numbers["worker killed: updates of the last round"] = count_updates(await_end(federation, plan, "killed"))[-1]

    start_long_run(federation, plan, "stalled", *LONG, "--min-workers", "4", "--round-timeout-s", "60")
    with faults.pause_processes(federation.worker("worker-4")):
        numbers["worker paused: updates of the last round"] = count_updates(await_end(federation, plan, "stalled"))[-1]
    wait_for_all(federation, plan)

    start_long_run(federation, plan, "whole", *LONG)
    whole = model_digests(await_end(federation, plan, "whole"))
    start_long_run(federation, plan, "resumed", *LONG)
    with engine_errors("killing the aggregator"):
        faults.kill(client.containers.get(f"{plan.name}-aggregator-1"))
    events = await_end(federation, plan, "resumed")
    if sum("run_started" in event for event in events) < 2:
        raise RuntimeError("the run had ended before its aggregator was killed: make LONG longer")
    resumed = model_digests(events)
    numbers["aggregator killed: rounds with the models of a whole run"] = sum(
        a == b for a, b in zip(whole, resumed, strict=True)
    )
    wait_for_all(federation, plan)

    with faults.limit_bandwidth(client, federation.worker("worker-5"), _SLOW_KBIT):
        submit(federation, plan, "slow", "--preset", "tiny", "--seed", "3", "--rounds", "2")
        numbers["a link of 2 Mbit/s: updates of the last round"] = count_updates(await_end(federation, plan, "slow"))[
            -1
        ]
    numbers["out of memory: told"] = float(_limit_worker_memory(client, federation, plan))
    return numbers


def start_long_run(federation: ContainerFederation, plan: ClusterLayout, run_id: str, *options: str) -> None:
    """Submit a long run, and wait until it trains."""
    submit(federation, plan, run_id, *options)
    _wait(lambda: any(row.seen == "training" for row in federation.status()), "training")


def submit(federation: ContainerFederation, plan: ClusterLayout, run_id: str, *options: str) -> None:
    """Submit a run."""
    output: list[bytes] = []
    code = federation.command(plan, ["submit", "--run-id", run_id, *options], output.append)
    if code:
        raise RuntimeError(f"submit ended with {code}: {b''.join(output)[-500:]!r}")


def await_end(
    federation: ContainerFederation, plan: ClusterLayout, run_id: str, patience_s: float = _PATIENCE_S
) -> Events:
    """Wait until a run has ended, and return all its events. Asks again if the aggregator was not reachable."""
    deadline_s = time.monotonic() + patience_s
    while time.monotonic() < deadline_s:
        output: list[bytes] = []
        federation.command(plan, ["monitor", run_id, "--json"], output.append)
        events = [json.loads(line) for line in b"".join(output).splitlines() if line.startswith(b"{")]
        if any("run_finished" in event for event in events):
            return events
        time.sleep(1.0)
    raise TimeoutError(f"waited {patience_s:g} s for the end of {run_id}, but it did not end")


def count_updates(events: Sequence[dict[str, Any]]) -> list[float]:
    """Number of updates in each round's model."""
    return [float(event["round_aggregated"]["updates"]) for event in events if "round_aggregated" in event]


def model_digests(events: Sequence[dict[str, Any]]) -> list[str]:
    """Digest of each round's model. If a round was repeated, the last model counts."""
    rounds = [event["round_aggregated"] for event in events if "round_aggregated" in event]
    return list({view["round"]: str(view["model_sha256"]) for view in rounds}.values())


def _limit_worker_memory(client: Any, federation: ContainerFederation, plan: ClusterLayout) -> bool:
    """Give a worker a tenth of the memory that it needs. Returns whether the status says what happened."""
    made = plan.worker(99)
    made |= {"mem_limit": "48m", "memswap_limit": "48m", "restart_policy": {"Name": "no"}, "network": plan.network}
    made |= {"environment": {"NEUROFED_INSECURE": "1"}, "volumes": {}, "labels": {**made["labels"], NUMBER_LABEL: "99"}}
    with engine_errors("starting a worker"):
        container = client.containers.run(**made, detach=True)
        try:
            container.wait(timeout=120)
            return any(row.state == "out of memory" for row in federation.status())
        finally:
            container.remove(force=True)


def wait_for_all(federation: ContainerFederation, plan: ClusterLayout) -> None:
    """Wait until all workers have joined."""

    def joined() -> int:
        return sum(row.seen not in ("", "lost") for row in federation.status())

    _wait(lambda: joined() == plan.workers, "the workers")


def _wait(holds: Any, what: str) -> None:
    deadline_s = time.monotonic() + _PATIENCE_S
    while not holds():
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"waited {_PATIENCE_S:g} s for {what}, but it did not happen")
        time.sleep(0.2)
