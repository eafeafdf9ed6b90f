"""Compares the code of a run's plug-in on the workers with the aggregator's, and chooses the workers that match."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable

from neurofed import plugins
from neurofed.events.preparation import join_names
from neurofed.events.summary import one_line
from neurofed.options.spec import STRATEGY_GROUP
from neurofed.system.deployment import read_deployment
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.fleet_pb2 import PluginCode
from neurofed.v1.monitor_pb2 import Snapshot
from server.fleet.workers import Worker
from workloads import registry

_SHOWN_DIGITS = 8
_SHOWN_NAMES = 10
_DISK_CHECK_S = 1.0
"""The least time between two looks at the package's files. One would add a tenth to a tiny round."""


def describe_run_code(run: RunSpec) -> PluginCode | None:
    """The code with which this process trains a run. None for a built-in workload, and for that of a script."""
    if not registry.is_installed(registry.load(run.workload)):
        return None
    return plugins.describe_code(plugins.WORKLOAD_GROUP, run.workload)


def lacks_workload(run: RunSpec, worker: Worker) -> bool:
    """Whether a worker cannot import the plug-in of a run. A relay needs none, and names no cores."""
    if plugins.is_built_in_workload(run.workload) or not worker.cores:
        return False
    return _find_code(worker, run.workload) is None


def has_run_code(run: RunSpec, worker: Worker, sha256: str) -> bool:
    """Whether a worker's code lets it take part in a run. `sha256` is from `read_own_digest` on the aggregator."""
    if not sha256:
        return True
    if lacks_workload(run, worker):
        return False
    code = _find_code(worker, run.workload)
    return code is None or run.allow_other_code or code.sha256 == sha256


def read_own_digest(run: RunSpec) -> str:
    """The digest of this process's code of a run's plug-in; empty if the run has none."""
    code = plugins.describe_code(plugins.WORKLOAD_GROUP, run.workload)
    return code.sha256 if code else ""


class CodeCheck:
    """The code of one run. For a run without a plug-in, all workers match.

    Args:
        snapshot: the run.
        list_workers: the present workers.
        is_candidate: whether a worker could take part, whatever its code.
    """

    def __init__(
        self, snapshot: Snapshot, list_workers: Callable[[], Iterable[Worker]], is_candidate: Callable[[Worker], bool]
    ) -> None:
        self._run = snapshot.spec
        self._recorded = snapshot.code
        self._own = plugins.describe_code(plugins.WORKLOAD_GROUP, self._run.workload)
        self._list_workers, self._is_candidate = list_workers, is_candidate
        self._reported: set[tuple[str, str]] = set()
        self._disk_checked_s = -math.inf

    def admits(self, worker: Worker) -> bool:
        """Whether a worker's code lets it take part."""
        return self._own is None or has_run_code(self._run, worker, self._own.sha256)

    def describe_refused(self) -> list[str]:
        """Lines that name the workers that are left out because they have other code, with the remedy."""
        return self._describe_faults(worker for worker in self._list_candidates() if not self.admits(worker))

    def describe_lacking(self) -> str:
        """A line that names the workers without the package; empty if all have it."""
        if self._own is None:
            return ""
        names = sorted(worker.name for worker in self._list_candidates() if lacks_workload(self._run, worker))
        remedy = _advise_installation(self._own)
        return (
            f"{join_names(names, _SHOWN_NAMES)} cannot take part without the package {self._own.package}: {remedy}"
            if names
            else ""
        )

    def describe_aggregator(self) -> list[str]:
        """Lines on the aggregator's own code, if it is not that on its disk or that with which the run began."""
        if time.monotonic() < self._disk_checked_s + _DISK_CHECK_S:
            return []
        self._disk_checked_s = time.monotonic()
        workload = plugins.describe_code(plugins.WORKLOAD_GROUP, self._run.workload)
        strategy = plugins.describe_code(STRATEGY_GROUP, self._run.strategy)
        edited = dict.fromkeys(code.package for code in (workload, strategy) if code and code.is_edited)
        lines = [f"{package} was edited, but the aggregator still has the old code: restart it" for package in edited]
        submitted = self._recorded.sha256
        differs = workload and submitted and submitted != workload.sha256
        if workload and differs and not plugins.has_code(plugins.WORKLOAD_GROUP, self._run.workload, submitted):
            lines.append(
                f"the run was submitted with {format_code(self._recorded)}, and continues with "
                f"{format_code(workload)}: for a result of one code, submit a new run"
            )
        return lines

    def describe_workers(self, name: str = "") -> list[str]:
        """A line for each new fault in the code of one worker or of all, with the names of those that have it."""
        faults = ((worker, self._describe_fault(worker)) for worker in self._list_candidates(name))
        new = [(worker, fault) for worker, fault in faults if (worker.name, fault) not in self._reported]
        self._reported.update((worker.name, fault) for worker, fault in new)
        return self._describe_faults(worker for worker, _ in new)

    def _describe_faults(self, workers: Iterable[Worker]) -> list[str]:
        names: dict[str, list[str]] = {}
        for worker in workers:
            if fault := self._describe_fault(worker):
                names.setdefault(fault, []).append(worker.name)
        return [f"{join_names(sorted(found), _SHOWN_NAMES)} {fault}" for fault, found in names.items()]

    def _list_candidates(self, name: str = "") -> list[Worker]:
        return [worker for worker in self._list_workers() if name in ("", worker.name) and self._is_candidate(worker)]

    def _describe_fault(self, worker: Worker) -> str:
        code, own = _find_code(worker, self._run.workload), self._own
        if code is None or own is None or (code.sha256 == own.sha256 and not code.is_edited):
            return ""
        effect = "trained with" if self.admits(worker) else "cannot take part with"
        if code.is_edited:
            return f"{effect} old code of {own.package}, which was edited since: restart each such worker"
        now = plugins.describe_code(plugins.WORKLOAD_GROUP, self._run.workload)
        remedy = "restart the aggregator first" if now and now.is_edited else _advise_installation(own)
        if not self.admits(worker):
            remedy += "; or start a run with --allow-other-code"
        return f"{effect} other code, {format_code(code)}, while the aggregator has {format_code(own)}: {remedy}"


def describe_relayed_code(run: RunSpec, worker: Worker, sha256: str) -> str:
    """A line for a relay's log if its worker lacks the plug-in, or has other code than its disk or the run has."""
    if lacks_workload(run, worker):
        return f"{worker.name} lacks the workload {run.workload}: install its package there"
    code = _find_code(worker, run.workload)
    if code and (code.is_edited or code.sha256 != sha256):
        return (
            f"{worker.name} has old or other code, {format_code(code)}: install the run's package there, and restart it"
        )
    return ""


def format_code(code: PluginCode) -> str:
    """A package with its version and the beginning of its digest. A worker may have sent the texts."""
    return f"{one_line(code.package, 80)} {one_line(code.version, 40)} (source {code.sha256[:_SHOWN_DIGITS]})"


def _find_code(worker: Worker, workload: str) -> PluginCode | None:
    return next((code for code in worker.heartbeat.code.workloads if code.name == workload), None)


def _advise_installation(code: PluginCode) -> str:
    board = f"on a board, paste the output of `neurofed invite --upgrade --package {code.package}`"
    if read_deployment() == "compose":
        return f"run `docker compose up --detach --wait --build`; {board}"
    return f"install the aggregator's package there, and restart the worker; {board}"
