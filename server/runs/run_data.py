"""Events about the workers of a run: their private data, their code, and versions that are too old for it."""

from __future__ import annotations

from collections.abc import Iterable

from google.protobuf.message import Message as Payload

from neurofed import metrics
from neurofed.events.log import EventLog
from neurofed.events.summary import one_line
from neurofed.options.cost_rule import CostRule
from neurofed.options.data_faults import list_data_faults
from neurofed.options.plan import RunPlan
from neurofed.options.reading_rules import ReadingRules
from neurofed.v1 import monitor_pb2
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import Snapshot
from server.fleet.service import FleetService
from server.fleet.workers import Worker
from server.own_data import (
    CLASSES_SETTING,
    Participants,
    advise_on_data,
    agree_on_data,
    find_new_classes,
    select_addable_classes,
)
from server.runs.outdated import describe_earlier_costs, describe_outdated, find_fallback, is_refused
from server.runs.waiting import list_eligible_workers
from server.runs.workload_code import CodeCheck
from workloads.own_data import format_class_names


class RunDataTracker:
    """Follows the workers of a run and their private data during training.

    Args:
        log: event log of the run.
        fleet: the workers.

    Attributes:
        participants: the workers that take part.
    """

    def __init__(self, log: EventLog, fleet: FleetService) -> None:
        snapshot, _ = log.summary()
        self._log, self._fleet = log, fleet
        self.participants = Participants.from_run(snapshot.spec)
        self._run, self._notes = snapshot.spec, set(snapshot.notes)
        self._rules = ReadingRules.from_version(snapshot.version)
        self._cost_rule = CostRule.from_version(snapshot.version)
        self._noted_faults: set[tuple[str, str]] = set()
        self._may_fall_back = not snapshot.model_bytes  # the run has no model yet
        self._file_digests = _read_file_digests(snapshot)
        self._code = CodeCheck(snapshot, fleet.workers, self._is_candidate)

    def takes_part(self, worker: Worker) -> bool:
        """Whether a worker has the run's data and code, and is new enough for it."""
        return self._is_candidate(worker) and self._code.admits(worker)

    def _is_candidate(self, worker: Worker) -> bool:
        return self.participants.include(worker) and not self._is_refused(worker)

    def _is_refused(self, worker: Worker) -> bool:
        return is_refused(self._adapt_run(worker), worker, self._rules)

    def _adapt_run(self, worker: Worker) -> RunSpec:
        """The run as it would begin with this worker."""
        if not (self._may_fall_back and (fallback := find_fallback(self._run, worker))):
            return self._run
        adapted = RunSpec()
        adapted.CopyFrom(self._run)
        adapted.settings.update(fallback)
        return adapted

    def adapt_to_older_workers(self) -> None:
        """Begin with settings that all present workers know. Older ones that join later cannot change them."""
        members = list(filter(self.takes_part, self._fleet.workers())) if self._may_fall_back else []
        for worker in sorted(members, key=lambda worker: len(worker.capabilities)):  # the oldest decides
            if fallback := find_fallback(self._run, worker):
                changes = ", ".join(f"workload.{name}={value}" for name, value in fallback.items())
                text = f"{worker.name} has neurofed {worker.version}, so the run has {changes}: update it"
                self._log.emit(monitor_pb2.RunNoted(text=text, settings=fallback))
                self._run = self._adapt_run(worker)
        self._may_fall_back = False

    def note_refused(self) -> list[str]:
        """Tell the user which workers are too old to take part, or lack the package. Returns the lines."""
        workers = filter(self.participants.include, self._fleet.workers())
        lines = [
            describe_outdated(self._run, worker, rules=self._rules) for worker in workers if self._is_refused(worker)
        ]
        lines += filter(None, [self._code.describe_lacking()])
        for line in lines:
            self._note_once(line)
        return lines

    def note_data_faults(self, workers: Iterable[Worker]) -> list[str]:
        """Tell the user which of these workers lack the run's data, once for each problem. Returns a line for each."""
        faults = list_data_faults(self._run.data, (worker.entry() for worker in workers)) if self._run.data else []
        for fault in faults:
            if (fault.worker, fault.problem) not in self._noted_faults:
                self._noted_faults.add((fault.worker, fault.problem))
                self._note_once(str(fault))
        return list(map(str, faults))

    def note_outdated(self, plan: RunPlan) -> None:
        """Tell the user which workers are too old for a part of the plan."""
        for worker in filter(self.participants.include, self._fleet.workers()):
            self._note_once(describe_outdated(self._run, worker, plan, self._rules))
            if not self._is_refused(worker):
                self._note_once(describe_earlier_costs(self._run, worker, self._cost_rule))

    def note_code(self) -> None:
        """Tell the user which processes lack the run's plug-in, or have old or other code of it."""
        self._note_once(self._code.describe_lacking())
        for line in (*self._code.describe_aggregator(), *self._code.describe_workers()):
            self._note_once(line, is_about_code=True)

    def agree_on_data(self) -> None:
        """Agree on the run's data and classes, once for all rounds.

        Raises:
            ConfigError: if the workers' data do not match.
        """
        snapshot, _ = self._log.summary()
        if not snapshot.spec.data or snapshot.HasField("data"):
            return
        members = [worker for worker in self._fleet.workers() if self.takes_part(worker)]
        self._log.emit(agree_on_data(snapshot.spec, members))
        for text in advise_on_data(snapshot.spec, members):
            self._log.emit(monitor_pb2.RunNoted(text=text))

    def add_new_classes(self) -> bool:
        """With `new_classes`, add the classes that have appeared on the workers. Returns whether there are any."""
        if not self._run.new_classes:
            return False
        snapshot, _ = self._log.summary()
        agreed, members = snapshot.data, list_eligible_workers(snapshot, self.participants, self._fleet.roster())
        if added := select_addable_classes(agreed.classes, find_new_classes(agreed, members, self.participants)):
            agreed.classes.extend(added)
            agreed.settings[CLASSES_SETTING] = format_class_names(agreed.classes)
            self._log.emit(agreed)
        return bool(added)

    def annotate_event(self, payload: Payload) -> None:
        """Add data to an event: whether a worker lacks the run's data, and whether a repeated round has other files."""
        if isinstance(payload, monitor_pb2.WorkerJoined):
            worker = next((worker for worker in self._fleet.roster() if worker.name == payload.name), None)
            payload.lacks_data = worker is not None and not self.participants.include(worker)
            if worker and not payload.lacks_data:
                self._note_once(describe_outdated(self._adapt_run(worker), worker, rules=self._rules))
            if worker and self.takes_part(worker):
                self._note_once(describe_earlier_costs(self._run, worker, self._cost_rule))
        if isinstance(payload, monitor_pb2.ResultReceived):  # its worker may have joined during the round
            for line in self._code.describe_workers(payload.worker):
                self._note_once(line, is_about_code=True)
        if isinstance(payload, monitor_pb2.ResultReceived) and self._run.data:
            self.note_data_faults(worker for worker in self._fleet.roster() if worker.name == payload.worker)
        if isinstance(payload, monitor_pb2.ResultReceived) and payload.metrics.get(metrics.OUTDATED_WORKERS):
            self._note_once(
                f"the relay {payload.worker} has workers that are too old for this run, or have other code: "
                "its log names them"
            )
        if isinstance(payload, monitor_pb2.ResultReceived) and metrics.OWN_LIST in payload.metrics:
            earlier = self._file_digests.pop((payload.round, payload.worker), None)
            if earlier not in (None, payload.metrics[metrics.OWN_LIST]):
                text = f"round {payload.round} is repeated, but {payload.worker} has other files, so the result differs"
                self._log.emit(monitor_pb2.RunNoted(text=text))

    def _note_once(self, text: str, *, is_about_code: bool = False) -> None:
        if text and one_line(text) not in self._notes:
            self._notes.add(one_line(text))
            self._log.emit(monitor_pb2.RunNoted(text=text, is_about_code=is_about_code))


def _read_file_digests(snapshot: Snapshot) -> dict[tuple[int, str], float]:
    """Identifiers of each worker's list of files in the known rounds."""
    results = ((view.round, worker) for view in (*snapshot.undone, *snapshot.rounds) for worker in view.workers)
    return {(n, w.name): w.metrics[metrics.OWN_LIST] for n, w in results if metrics.OWN_LIST in w.metrics}
