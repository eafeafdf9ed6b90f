"""The dashboard's actions on a run: what each will do, and what it has done. Call them in a thread."""

from __future__ import annotations

from neurofed.errors import RunStateError
from neurofed.events.summary import TRAINING_STATES, is_over, run_state_name
from neurofed.options import spec
from neurofed.options.standing import is_standing
from neurofed.report.stopping import describe_stop, has_model
from neurofed.units import format_quantity
from neurofed.v1.control_pb2 import RunState
from neurofed.web.effects import Choice, Effect
from server.fleet.service import FleetService
from server.runs.departures import list_departed
from server.runs.needed_workers import find_floor
from server.runs.queue import RunManager
from server.runs.run import Run


class RunActions:
    """Pauses, resumes, stops and deletes runs. Errors are those of `RunManager`."""

    def __init__(self, runs: RunManager, fleet: FleetService) -> None:
        self._runs, self._fleet = runs, fleet

    def foresee_resume(self, run_id: str) -> Effect:
        """There is a question only if the run lacks workers."""
        run = self._runs.get(run_id)
        options = run.recent_snapshot.spec
        present, needed = self._count_workers(run)
        if present >= needed:
            return Effect()
        lack = f"It needs {format_quantity(needed, 'worker')}, and has {present}."
        wait = Choice(f"Wait for {format_quantity(needed, 'worker')}")
        floor = find_floor(options, present)
        if present < floor.workers:
            rule = f"It cannot do with fewer than {floor.workers}, because of `{floor.option}`." if present else ""
            return Effect(f"Resume {run_id}?", [lack, rule], [wait])
        min_workers = max(floor.workers, min(present, spec.quorum(options)))
        fewer = Choice(f"Continue with {format_quantity(present, 'worker')}", min_workers)
        outcome = (
            f"If it continues, a round needs {format_quantity(min_workers, 'update')} from now on. The model learns "
            "nothing from the data of the missing workers until they join."
        )
        return Effect(f"Resume {run_id}?", [lack, outcome], [wait, fewer])

    def foresee_stop(self, run_id: str) -> Effect:
        """Raises `RunStateError` if the run has ended."""
        snapshot = self._runs.get(run_id).recent_snapshot
        if is_over(snapshot.state):
            raise RunStateError(f"run {run_id!r} has already {run_state_name(snapshot.state)}")
        return Effect(f"Stop {run_id}?", [describe_stop(snapshot)], [Choice("Stop")])

    def foresee_delete(self, run_id: str) -> Effect:
        """A run that cannot be deleted raises the error of `delete`."""
        self._runs.require_deletable(run_id)
        paragraphs = ["Its report and its log are deleted for good."]
        if has_model(self._runs.get(run_id).recent_snapshot):
            paragraphs = ["Its models, its report and its log are deleted for good. Download the model if you need it."]
        if any(model.run_id == run_id for model in self._runs.list_models_in_use()):
            paragraphs.append("Its model is the deployed one. No worker uses it, and no other model takes its place.")
        return Effect(f"Delete {run_id}?", paragraphs, [Choice("Delete")])

    def pause(self, run_id: str) -> str:
        """Pause a run, and say when it pauses."""
        is_training = self._runs.get(run_id).log.state in TRAINING_STATES
        self._runs.pause(run_id)
        return f"{run_id} pauses at the end of this round." if is_training else f"{run_id} is paused."

    def resume(self, run_id: str, min_workers: int = 0) -> str:
        """Resume a run, and say what it waits for."""
        self._runs.resume(run_id, min_workers)
        present, needed = self._count_workers(self._runs.get(run_id))
        if present < needed:
            return f"{run_id} waits for {format_quantity(needed, 'worker')}."
        ahead = [one.run_id for one in self._runs.entries() if one.state in TRAINING_STATES and one.run_id != run_id]
        return f"{run_id} waits in the queue, because {ahead[0]} is training." if ahead else f"{run_id} continues."

    def stop(self, run_id: str) -> str:
        """Stop a run, which may have ended or paused since the question."""
        state = self._runs.get(run_id).log.state
        self._runs.stop(run_id)
        if is_over(state):
            return f"{run_id} had already {run_state_name(state)}, so nothing has changed."
        return f"{run_id} stops after the current step." if state in TRAINING_STATES else f"{run_id} is stopped."

    def delete(self, run_id: str) -> str:
        """Delete a run that has ended."""
        self._runs.delete(run_id)
        return f"Run {run_id} has been deleted."

    def _count_workers(self, run: Run) -> tuple[int, int]:
        """How many workers a run has, and how many it waits for after a resume."""
        snapshot, policy = run.recent_snapshot, run.get_wait_policy(self._fleet)
        present = len(policy.list_present(snapshot))
        needed = policy.count_needed(snapshot, present)
        if is_standing(snapshot.spec) or snapshot.state == RunState.RUN_STATE_PAUSING:
            return present, needed
        awaited = (snapshot.spec.min_workers or snapshot.spec.workers) - len(list_departed(snapshot, self._fleet))
        return present, max(needed, awaited)
