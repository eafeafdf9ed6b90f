"""The dashboard's actions on a worker or an invitation: what each will do, and what it has done."""

from __future__ import annotations

from collections.abc import Iterator

from starlette.exceptions import HTTPException

from neurofed.options.plan import read_plan
from neurofed.options.standing import is_standing
from neurofed.units import format_quantity
from neurofed.v1.monitor_pb2 import Snapshot
from neurofed.web.effects import Choice, Effect
from server.boards.invitation import BoardInviter
from server.fleet.service import FleetService
from server.runs.needed_workers import find_floor
from server.runs.queue import RunManager
from server.runs.services import DRAIN_REASON


class WorkerActions:
    """Drains, forgets and removes workers, and withdraws invitations.

    The methods that foresee an action only read, and raise the error that would refuse it. Call the others in the
    event loop.
    """

    def __init__(self, runs: RunManager, fleet: FleetService, inviter: BoardInviter) -> None:
        self._runs, self._fleet, self._inviter = runs, fleet, inviter

    def foresee_drain(self, name: str) -> Effect:
        """What happens to the worker, and to each of its runs."""
        self._require_connected(name)
        own = "It finishes its task and leaves. It stays away, and predicts nothing, until you start it again."
        return Effect(f"Drain {name}?", [own, *self._foresee_runs(name)], [Choice("Drain")])

    def foresee_forget(self, name: str) -> Effect:
        """What happens to the worker, and to each of its runs."""
        self._require_forgettable(name)
        own = "It leaves this list, and its alerts end. It can join again."
        return Effect(f"Forget {name}?", [own, *self._foresee_runs(name, is_unlisted=True)], [Choice("Forget")])

    def foresee_remove(self, name: str) -> Effect:
        """What happens to the worker, to its invitations, and to each of its runs."""
        own = self._inviter.require_registry(for_page=True).foresee_removal(name)
        return Effect(f"Remove {name}?", [*own, *self._foresee_runs(name, is_unlisted=True)], [Choice("Remove")])

    def foresee_withdraw(self, name: str) -> Effect:
        """What happens to the invitation."""
        own = self._inviter.require_registry(for_page=True).foresee_withdrawal(name)
        return Effect(f"Withdraw the invitation {name}?", [own], [Choice("Withdraw")])

    def drain(self, name: str) -> str:
        """Ask a worker to leave after its task."""
        self._require_connected(name)
        self._fleet.drain(DRAIN_REASON, name)
        return f"{name} will leave after its task."

    def forget(self, name: str) -> str:
        """Take a worker off the list."""
        self._require_forgettable(name)
        self._fleet.forget(name)
        return f"{name} is forgotten."

    def remove(self, name: str) -> str:
        """Refuse a board from now on."""
        return self._inviter.require_registry(for_page=True).remove(name)

    def withdraw(self, name: str) -> str:
        """End an invitation."""
        return self._inviter.require_registry(for_page=True).withdraw(name)

    def _require_connected(self, name: str) -> None:
        worker = self._fleet.find_worker(name)
        if worker is None or not worker.connected:
            raise HTTPException(404, f"no connected worker named {name!r}")

    def _require_forgettable(self, name: str) -> None:
        if obstacle := self._fleet.explain_not_forgotten(name):
            raise HTTPException(404, obstacle)

    def _foresee_runs(self, name: str, *, is_unlisted: bool = False) -> Iterator[str]:
        """A paragraph for each run that has not ended, and that has had the worker or could have it."""
        for run in self._runs.list_unfinished():
            snapshot, policy = run.recent_snapshot, run.get_wait_policy(self._fleet)
            present = {worker.name for worker in policy.list_present(snapshot)}
            if name in present or any(view.name == name and not view.lacks_data for view in snapshot.workers):
                left = len(present - {name})
                course = _describe_course(snapshot, left, policy.count_needed(snapshot, left))
                yield f"{course} {_describe_refits(snapshot, is_unlisted=is_unlisted)}".rstrip()


def _describe_course(run: Snapshot, left: int, needed: int) -> str:
    if left >= needed:
        return f"Run {run.run_id} can go on without it."
    wait = f"Run {run.run_id} needs {format_quantity(needed, 'worker')}, so it waits until enough have joined."
    floor = find_floor(run.spec, left)
    if left >= floor.workers:
        return f"{wait} You can continue it with {format_quantity(left, 'worker')} instead."
    return f"{wait} It cannot do with fewer than {floor.workers}, because of `{floor.option}`." if left else wait


def _describe_refits(run: Snapshot, *, is_unlisted: bool) -> str:
    plan = read_plan(run)
    if not (plan.sums_in_bursts or plan.sums_after_training):
        return ""
    risk = "A head refit without its examples fails if too few workers are left, or if a class is missing."
    if is_unlisted and is_standing(run.spec):
        return f"{risk} The next one reveals this worker's feature statistics to the aggregator."
    return risk
