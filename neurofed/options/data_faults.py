"""Why a worker lacks its private data, and the remedy for the way in which it was started.

A worker reports only the kind of the fault. The words are made here, so that no path leaves it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from neurofed.options.own_data import MAX_OFFERS, describe_missing_data, is_data_name, list_offers
from neurofed.v1 import fleet_pb2
from neurofed.v1.monitor_pb2 import WorkerEntry, WorkerState

MAX_UNREADABLE_FRACTION: Final = 0.25
"""More unreadable examples are a fault. Fewer are only in the worker's log and on its card."""
_MAX_LINES: Final = 5


class _Remedies(NamedTuple):
    """What to do about a folder without examples, and about files that cannot be read."""

    absent: str
    unreadable: str


_REMEDIES: Final = {
    "compose": _Remedies(
        "Mount or fill the folder of NEUROFED_WORKER_DATA, with a subfolder for each worker. If its disk was mounted "
        "late, run `docker compose restart worker`.",
        "If user 10001 may not read them, run `sudo chgrp -R 10001` and `chmod -R g+rX` on the folder of "
        "NEUROFED_WORKER_DATA. `docker compose logs worker` names the files.",
    ),
    "board": _Remedies(
        "Mount or fill the folder on the board. If its disk was mounted late, run "
        "`sudo systemctl restart neurofed-worker` there.",
        "If the service may not read them, run `sudo chgrp -R neurofed-data` and `sudo chmod -R g+rX` on the board's "
        "folder. `journalctl -u neurofed-worker` names the files.",
    ),
    "kubernetes": _Remedies(
        "Fill the pod's data volume. If its disk was mounted late, run "
        "`kubectl -n neurofed rollout restart statefulset/worker`.",
        "If user 10001 may not read them, run `chgrp -R 10001` and `chmod -R g+rX` on the data volume. "
        "The pod's log names the files.",
    ),
    "manual": _Remedies(
        "Mount or fill the folder, which the worker's log names. The worker then finds the examples by itself.",
        "Let the worker's user read them, or replace them. The worker's log names the files.",
    ),
}
_LAYOUT_REMEDY: Final = "The worker's log says what to change. `neurofed data check FOLDER` shows the same."
_PROBLEMS: Final = {
    fleet_pb2.DATA_FAULT_KIND_MISSING: "is missing",
    fleet_pb2.DATA_FAULT_KIND_EMPTY: "has no examples",
    fleet_pb2.DATA_FAULT_KIND_UNREADABLE: "has unreadable files",
    fleet_pb2.DATA_FAULT_KIND_LAYOUT: "has an unusable layout",
}


class DataFault(NamedTuple):
    """A fault of a worker's folder.

    Attributes:
        worker: name of the worker.
        data: name of the data.
        problem: what is wrong with the folder, such as `has no examples`.
        remedy: what to do.
        extent: such as `6 of 8 examples`; empty if the worker does not report it.
    """

    worker: str
    data: str
    problem: str
    remedy: str
    extent: str = ""

    def __str__(self) -> str:
        extent = f" ({self.extent})" if self.extent else ""
        return f"{self.worker}: the data folder '{self.data}' {self.problem}{extent}. {self.remedy}"


def find_data_faults(worker: WorkerEntry) -> list[DataFault]:
    """The faults of a connected worker's folders."""
    storage = worker.storage
    if worker.state == WorkerState.WORKER_STATE_LOST:
        return []
    remedies = _REMEDIES.get(storage.deployment, _REMEDIES["manual"])
    reported = {fault.data: fault for fault in storage.faults[:MAX_OFFERS] if is_data_name(fault.data)}
    return [_describe_fault(worker.name, fault, remedies) for fault in reported.values()]


def _describe_fault(worker: str, fault: fleet_pb2.DataFault, remedies: _Remedies) -> DataFault:
    if fault.kind == fleet_pb2.DATA_FAULT_KIND_UNREADABLE:
        remedy = remedies.unreadable
    elif fault.kind in (fleet_pb2.DATA_FAULT_KIND_MISSING, fleet_pb2.DATA_FAULT_KIND_EMPTY):
        remedy = remedies.absent
    else:
        remedy = _LAYOUT_REMEDY
    extent = f"{fault.unreadable} of {fault.examples} examples" if fault.unreadable else ""
    return DataFault(worker, fault.data, _PROBLEMS.get(fault.kind, "cannot be used"), remedy, extent)


def list_data_faults(data_name: str, workers: Iterable[WorkerEntry]) -> list[DataFault]:
    """The faults of all folders with these data, by the name of their worker."""
    return sorted(fault for worker in workers for fault in find_data_faults(worker) if fault.data == data_name)


def format_data_faults(faults: Sequence[DataFault]) -> list[str]:
    """A line for each of the first faults, and the number of the others."""
    more = len(faults) - _MAX_LINES
    lines = list(map(str, faults[:_MAX_LINES]))
    if more > 0:
        lines.append(f"{more} more {'workers lack' if more > 1 else 'worker lacks'} these data")
    return lines


def explain_missing_data(data_name: str, workers: Sequence[WorkerEntry]) -> str:
    """Why none of the connected workers serves a run on these data, and what to do."""
    offers = list_offers(workers)
    if all(offer.name != data_name for offer in offers) and (faults := list_data_faults(data_name, workers)):
        return f"no worker offers the data {data_name!r}. {faults[0]}"
    if refused := [worker for worker in workers if worker.refusal]:
        return f"{describe_missing_data(data_name, offers)}. {refused[0].name} {refused[0].refusal}"
    return describe_missing_data(data_name, offers)
