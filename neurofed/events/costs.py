"""The costs of a round that follow from the workers' metrics. Merged rounds store them, as no total gives them."""

from __future__ import annotations

from typing import Final

from neurofed import metrics
from neurofed.events.summary import finite, reduce_known
from neurofed.v1.monitor_pb2 import MergedWork, RoundView, TaskSeconds, WorkerRound

Costs = dict[str, float | None]
_WORKER_COSTS: Final = ("link_s", "link_j", "emulated_s")
_ROUND_COSTS: Final = ("cycles", "emulated_s", "link_bytes")


def compute_worker_costs(worker: WorkerRound) -> Costs:
    """The modelled time and energy of a worker's link, and the time of chip and link together."""
    if worker.HasField("merged"):
        return {name: finite(worker.merged.costs.get(name)) for name in _WORKER_COSTS}
    names = (metrics.CHIP_S, metrics.LINK_BYTES_PER_S, metrics.LINK_PJ_PER_BIT)
    chip_s, bytes_per_s, pj_per_bit = (finite(worker.metrics.get(name)) for name in names)
    moved_bytes = worker.bytes_up + worker.bytes_down
    link_s = finite(moved_bytes / bytes_per_s) if bytes_per_s else None
    return {
        "link_s": link_s,
        "link_j": None if pj_per_bit is None else finite(8e-12 * moved_bytes * pj_per_bit),
        "emulated_s": None if chip_s is None or link_s is None else finite(chip_s + link_s),
    }


def compute_round_costs(view: RoundView) -> Costs:
    """The cycles and the time of the slowest worker. `link_bytes` are the round's bytes if its links have an energy."""
    if view.HasField("merged"):
        return {name: finite(view.merged.costs.get(name)) for name in _ROUND_COSTS}
    costs = [compute_worker_costs(worker) for worker in view.workers]
    has_link_energy = any(cost["link_j"] is not None for cost in costs)
    return {
        "cycles": reduce_known(max, (finite(worker.metrics.get(metrics.CYCLES)) for worker in view.workers)),
        "emulated_s": reduce_known(max, (cost["emulated_s"] for cost in costs)),
        "link_bytes": count_bytes(view) if has_link_energy else None,
    }


def count_bytes(view: RoundView) -> int:
    """The bytes that the workers of a round have sent and received."""
    return sum(worker.bytes_up + worker.bytes_down for worker in view.workers)


def list_awaited(view: RoundView) -> dict[str, MergedWork]:
    """The worker that a round has waited for, because its tasks took longest. Merged rounds can have several."""
    if view.HasField("merged"):
        return {worker.name: worker.merged for worker in view.workers if worker.merged.awaited_rounds}
    timed = [worker for worker in view.workers if worker.HasField("seconds")]
    slowest = max(timed, key=lambda worker: sum_phases(worker.seconds), default=None)
    return {slowest.name: MergedWork(awaited_rounds=1, awaited_seconds=slowest.seconds)} if slowest else {}


def sum_phases(seconds: TaskSeconds) -> float:
    """The whole time of a worker's tasks."""
    return seconds.download_s + seconds.work_s + seconds.upload_s


def add_seconds(total: TaskSeconds, more: TaskSeconds) -> None:
    """Add the time of each phase to a total."""
    total.download_s += more.download_s
    total.work_s += more.work_s
    total.upload_s += more.upload_s
