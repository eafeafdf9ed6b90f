"""Folds a run's events into its snapshot. Only this module decides what an event changes.

Terminal, report, web page and metrics all use the snapshot, so they always agree.
"""

from __future__ import annotations

import bisect
import copy
from collections.abc import Callable, Iterable, Mapping
from operator import attrgetter
from typing import Any, Final

from neurofed import metrics
from neurofed.compat.events import add_sums_of_note, convert_comparison
from neurofed.compat.presets import find_earlier_preset
from neurofed.events.costs import add_seconds
from neurofed.events.merging import is_merge_due, merge_rounds, show_round
from neurofed.events.preparation import describe_download
from neurofed.events.summary import EVALUATED_BY_WORKERS, TRAINING_STATES, find_evaluator, is_over, one_line
from neurofed.events.upgrades import describe_changed_examples, describe_upgrade, find_version
from neurofed.options.cost_rule import CostRule
from neurofed.options.plan import has_finished_model, read_plan
from neurofed.options.standing import format_wait_condition
from neurofed.scoring.best import find_best_round, forget_best_rounds
from neurofed.scoring.bursts import read_groups, record_burst_scores
from neurofed.scoring.ranking import record_best_round, settle_best_round
from neurofed.transport.record_names import CLASS_LISTS_QUERY, EVALUATE, IN_USE, RELAY_SIZE_QUERY, SUMS_QUERY
from neurofed.v1 import control_pb2, monitor_pb2
from neurofed.v1.monitor_pb2 import Event, RoundView, Snapshot, WorkerRound, WorkerView

MAX_NOTES: Final = 200
"""Largest number of notes. Older ones are dropped, so that a worker that often reconnects cannot fill the memory."""
_COMPACT_EVENTS: Final = 2_000
"""A protocol buffer frees overwritten values only when the whole message is freed. Progress is overwritten several
times a second for each worker, so a snapshot is copied after this many events."""

_FINAL_WORKER_STATES: Final = frozenset(
    {
        monitor_pb2.WORKER_STATE_DONE,
        monitor_pb2.WORKER_STATE_REJECTED,
        monitor_pb2.WORKER_STATE_FAILED,
    }
)
_ENDS_OF_TASK: Final = frozenset(
    {"result_received", "result_rejected", "scores_received", "task_failed", "task_withdrawn", "worker_lost"}
)
_ENDS_OF_PREPARATION: Final = frozenset(
    {"frozen_file_pinned", "workers_awaited", "run_started", "run_paused", "run_finished"}
)
_ENDS_OF_DOWNTIME: Final = frozenset({"run_resumed", "run_started"})
"""A run that was training before such an event had lost its process."""


def fold(snapshot: Snapshot, event: Event) -> None:
    """Update a snapshot with the next event.

    An event with an old number changes nothing. An unknown kind of event changes only number and time.

    Args:
        snapshot: the run so far; changed in place.
        event: the next event.
    """
    if event.seq <= snapshot.seq:
        return
    kind = event.WhichOneof("payload")
    if snapshot.state in TRAINING_STATES and kind not in _ENDS_OF_DOWNTIME:
        snapshot.training_s += max(0.0, event.time_unix_s - snapshot.updated_unix_s)
    snapshot.seq = event.seq
    snapshot.updated_unix_s = event.time_unix_s
    reducer = _REDUCERS.get(kind) if kind else None
    if reducer:
        reducer(snapshot, getattr(event, str(kind)))
        _end_preparation(snapshot, str(kind), getattr(event, str(kind)))


def advance(snapshot: Snapshot, event: Event) -> Snapshot:
    """Do `fold` in bounded memory: merge the older rounds of a long run. Use the result in place of `snapshot`."""
    if event.seq <= snapshot.seq:
        return snapshot
    is_due = is_merge_due(snapshot, event)
    fold(snapshot, event)
    if is_due:
        return merge_rounds(snapshot)
    return copy.deepcopy(snapshot) if event.seq % _COMPACT_EVENTS == 0 else snapshot


def fold_all(events: Iterable[Event]) -> Snapshot:
    """The snapshot of a list of events."""
    snapshot = Snapshot()
    for event in events:
        fold(snapshot, event)
    return snapshot


def _end_preparation(snapshot: Snapshot, kind: str, event: Any) -> None:
    """Forget the progress of features, frozen files and transfers if the event ends their task."""
    if kind in _ENDS_OF_PREPARATION:
        snapshot.preparing_file = ""
        snapshot.preparing_download = ""
        for worker in snapshot.workers:
            worker.ClearField("features")
            worker.ClearField("transfer")
    elif kind in _ENDS_OF_TASK:
        _clear_progress(snapshot, event.name if kind == "worker_lost" else event.worker)


def _clear_progress(snapshot: Snapshot, name: str) -> None:
    if worker := _find_worker(snapshot, name):
        worker.ClearField("features")
        worker.ClearField("transfer")


def _add_seconds(worker_round: WorkerRound | None, event: Any) -> None:
    """Add the measured times of the task that an event ends."""
    if worker_round is not None and event.HasField("seconds"):
        add_seconds(worker_round.seconds, event.seconds)


def _record_features(snapshot: Snapshot, event: monitor_pb2.TaskProgress) -> None:
    view, now_s = _get_or_add_worker(snapshot, event.worker).features, snapshot.updated_unix_s
    done, total = event.features.done, event.features.total
    if not view.began_unix_s or done < view.done or total != view.total:
        view.began_unix_s, view.began_done, view.moved_unix_s = now_s, done, now_s
    elif done > view.done:
        view.moved_unix_s = now_s
    view.done, view.total = done, total


def _on_run_submitted(snapshot: Snapshot, event: monitor_pb2.RunSubmitted) -> None:
    snapshot.run_id = event.run_id
    run = snapshot.spec
    run.CopyFrom(event.spec)
    run.resolved_settings.update(find_earlier_preset(run.workload, run.preset, event.version, run.settings))
    snapshot.version = event.version
    snapshot.commit = event.commit
    if event.HasField("code"):
        snapshot.code.CopyFrom(event.code)
    snapshot.default_rounds = event.default_rounds
    snapshot.is_guest = event.is_guest
    snapshot.state = control_pb2.RUN_STATE_WAITING
    snapshot.started_unix_s = snapshot.started_unix_s or snapshot.updated_unix_s


def _on_run_upgraded(snapshot: Snapshot, event: monitor_pb2.RunUpgraded) -> None:
    snapshot.upgrades.append(event)
    if event.HasField("plan"):
        snapshot.plan.CopyFrom(event.plan)
    _add_note(snapshot, describe_upgrade(event))


def _on_examples_changed(snapshot: Snapshot, event: monitor_pb2.ExamplesChanged) -> None:
    snapshot.examples_changed_round = event.first_round
    _add_note(snapshot, describe_changed_examples(event.first_round))
    scored = (view.metrics for view in reversed(snapshot.rounds) if view.metrics)
    if _workers_choose(snapshot, next(scored, snapshot.initial_metrics)):
        forget_best_rounds(snapshot, 0)
        snapshot.ClearField("baseline")


def _workers_choose(snapshot: Snapshot, scores: Mapping[str, float]) -> bool:
    """Whether the workers' examples decide which round is the best."""
    return find_evaluator(scores) == EVALUATED_BY_WORKERS or read_plan(snapshot).choice_data == "workers"


def _on_workers_awaited(snapshot: Snapshot, event: monitor_pb2.WorkersAwaited) -> None:
    _mark_active(snapshot, control_pb2.RUN_STATE_WAITING)
    if event.reason:
        snapshot.reason = event.reason
        _add_note(snapshot, "waiting", event.reason)
    for worker in snapshot.workers:
        worker.present = False
    for name in event.joined:
        _get_or_add_worker(snapshot, name).present = True


def _on_run_started(snapshot: Snapshot, event: monitor_pb2.RunStarted) -> None:
    if event.first_round > 1 or snapshot.rounds:
        _add_note(snapshot, f"resumed at round {event.first_round}")
    _mark_active(snapshot, control_pb2.RUN_STATE_RUNNING)
    snapshot.model_bytes = event.model_bytes
    snapshot.parameters = event.parameters
    snapshot.expects_no_score = event.expects_no_score
    snapshot.classes[:] = event.classes
    snapshot.data_identity = event.data_identity
    del snapshot.client_classes[:]
    snapshot.client_classes.extend(event.client_classes)
    snapshot.uncounted_layers[:] = event.uncounted_layers
    if event.HasField("counted_share"):
        snapshot.counted_share = event.counted_share
    _set_metrics(snapshot.unknown_test_classes, event.unknown_test_classes)
    for name in event.workers:
        _get_or_add_worker(snapshot, name).present = True
    for view in snapshot.rounds:
        # A crash may have happened between a round's checkpoint and its event.
        view.checkpointed = view.checkpointed or view.round < event.first_round


def _on_worker_joined(snapshot: Snapshot, event: monitor_pb2.WorkerJoined) -> None:
    worker = _get_or_add_worker(snapshot, event.name)
    worker.chip = event.chip
    worker.cores = event.cores
    worker.version = event.version
    worker.device = event.device
    worker.present = True
    worker.lacks_data = event.lacks_data
    worker.ClearField("drained")
    if event.rejoined:
        _add_note(snapshot, f"{_format_round_prefix(snapshot)}{event.name} rejoined")


def _on_worker_lost(snapshot: Snapshot, event: monitor_pb2.WorkerLost) -> None:
    worker = _get_or_add_worker(snapshot, event.name)
    worker.present = False
    if snapshot.rounds:
        for worker_round in snapshot.rounds[-1].workers:
            if worker_round.name == event.name and worker_round.state not in _FINAL_WORKER_STATES:
                worker_round.state = monitor_pb2.WORKER_STATE_LOST
                worker_round.reason = event.reason
    if worker.drained:
        _add_note(snapshot, f"{_format_round_prefix(snapshot)}{event.name} left")
    else:
        _add_note(snapshot, f"{_format_round_prefix(snapshot)}{event.name} lost", event.reason)


def _on_worker_drained(snapshot: Snapshot, event: monitor_pb2.WorkerDrained) -> None:
    _get_or_add_worker(snapshot, event.name).drained = event.reason
    _add_note(snapshot, f"{_format_round_prefix(snapshot)}{event.name} leaves", event.reason)


def _on_workers_refused(snapshot: Snapshot, event: monitor_pb2.WorkersRefused) -> None:
    known = {worker.name for worker in snapshot.refused}
    for worker in event.workers:
        if worker.name not in known:
            _add_note(snapshot, f"{worker.name} {worker.reason}")
    del snapshot.refused[:]
    snapshot.refused.extend(event.workers)


def _on_round_started(snapshot: Snapshot, event: monitor_pb2.RoundStarted) -> None:
    # A round that a crash interrupted is repeated. Its earlier updates are not part of the model.
    kept = sum(view.round < event.round for view in snapshot.rounds)
    snapshot.undone.extend(snapshot.rounds[kept:])
    del snapshot.rounds[kept:]
    forget_best_rounds(snapshot, event.round)
    snapshot.ClearField("hand_over")
    if snapshot.scored_round >= event.round:
        snapshot.scored_round = min(snapshot.model_round, event.round - 1)
    if snapshot.confusion_round >= event.round:
        snapshot.confusion_round = 0
    for worker in snapshot.workers:  # a worker may have joined without the run's data and rejoined with it
        worker.lacks_data = worker.lacks_data and worker.name not in event.workers
    parts = [WorkerRound(name=name, state=monitor_pb2.WORKER_STATE_IDLE) for name in event.workers]
    snapshot.rounds.add(
        round=event.round, workers=parts, started_unix_s=snapshot.updated_unix_s, started_seq=snapshot.seq
    )


def _on_task_sent(snapshot: Snapshot, event: monitor_pb2.TaskSent) -> None:
    if event.is_comparison:
        snapshot.comparison_bytes += event.bytes_down
        return
    only_asks = event.kind in (CLASS_LISTS_QUERY, RELAY_SIZE_QUERY)
    if not event.round and event.kind.startswith(("query", EVALUATE)) and not only_asks:
        snapshot.sums_round.SetInParent()
    worker_round = _get_or_add_worker_round(snapshot, event.round, event.worker)
    if worker_round is None:
        return
    worker_round.bytes_down += event.bytes_down
    if not event.round:  # after --initial, its only task is an evaluation
        worker_round.state = worker_round.state or monitor_pb2.WORKER_STATE_IDLE
    if event.kind.startswith("train") or event.kind == SUMS_QUERY:
        worker_round.state = monitor_pb2.WORKER_STATE_RECEIVING
        worker_round.step = 0
        for field in ("reason", "began_unix_s", "began_step", "moved_unix_s"):
            worker_round.ClearField(field)


def _on_task_progress(snapshot: Snapshot, event: monitor_pb2.TaskProgress) -> None:
    if event.HasField("features"):
        _record_features(snapshot, event)
    else:
        _clear_progress(snapshot, event.worker)
    if not event.steps:  # it is only about features, and its task may be an evaluation
        return
    worker_round = _get_or_add_worker_round(snapshot, event.round, event.worker)
    if worker_round is None or worker_round.state in _FINAL_WORKER_STATES:
        return
    worker_round.state = monitor_pb2.WORKER_STATE_TRAINING
    if not worker_round.began_unix_s or event.step < worker_round.step:
        worker_round.began_unix_s, worker_round.began_step = snapshot.updated_unix_s, event.step
    worker_round.moved_unix_s = snapshot.updated_unix_s
    worker_round.step = event.step
    worker_round.steps = event.steps
    _set_metrics(worker_round.metrics, event.values)


def _on_transfer_progress(snapshot: Snapshot, event: monitor_pb2.TransferProgress) -> None:
    _clear_progress(snapshot, event.worker)
    if event.transfer.size_bytes:
        _get_or_add_worker(snapshot, event.worker).transfer.CopyFrom(event.transfer)


def _on_result_received(snapshot: Snapshot, event: monitor_pb2.ResultReceived) -> None:
    worker_round = _get_or_add_worker_round(snapshot, event.round, event.worker)
    if worker_round is None:
        return
    worker_round.state = monitor_pb2.WORKER_STATE_DONE
    worker_round.step = worker_round.steps
    worker_round.bytes_up += event.bytes_up
    _add_seconds(worker_round, event)
    worker_round.examples = event.examples
    worker_round.ClearField("reason")
    _set_metrics(worker_round.metrics, event.metrics)
    if worker := _find_worker(snapshot, event.worker):
        # In stored logs, the worker's version may be older than the run's
        rule = min(map(CostRule.from_version, (worker.version, find_version(snapshot))))
        worker.cost_rules[:] = sorted({*worker.cost_rules, rule.value})


def _on_refit_cost_received(snapshot: Snapshot, event: monitor_pb2.RefitCostReceived) -> None:
    worker_round = _get_or_add_worker_round(snapshot, event.round, event.worker)
    if worker_round is None:
        return
    worker_round.state = worker_round.state or monitor_pb2.WORKER_STATE_IDLE  # it may not have trained in this round
    for name, value in event.metrics.items():
        worker_round.metrics[name] += value


def _on_result_rejected(snapshot: Snapshot, event: monitor_pb2.ResultRejected) -> None:
    worker_round = _get_or_add_worker_round(snapshot, event.round, event.worker)
    if worker_round is not None:
        worker_round.state = monitor_pb2.WORKER_STATE_REJECTED
        worker_round.reason = event.reason
    _get_or_add_worker(snapshot, event.worker).refused += 1
    _add_note(snapshot, f"round {event.round}: {event.worker}'s update rejected", event.reason)


def _on_worker_quarantined(snapshot: Snapshot, event: monitor_pb2.WorkerQuarantined) -> None:
    _get_or_add_worker(snapshot, event.name).quarantined = event.reason
    _add_note(snapshot, f"{_format_round_prefix(snapshot)}{event.name} in quarantine", event.reason)


def _on_task_failed(snapshot: Snapshot, event: monitor_pb2.TaskFailed) -> None:
    worker_round = _get_or_add_worker_round(snapshot, event.round, event.worker)
    _add_seconds(worker_round, event)
    # A failure after the update, such as in an evaluation, does not undo the training.
    if worker_round is not None and worker_round.state != monitor_pb2.WORKER_STATE_DONE:
        worker_round.state = monitor_pb2.WORKER_STATE_FAILED
        worker_round.reason = event.reason
    prefix = "" if event.round else _format_round_prefix(snapshot)  # all tasks of sums have the round 0
    _add_note(snapshot, f"{prefix or f'round {event.round}: '}{event.worker} failed", event.reason)


def _on_task_withdrawn(snapshot: Snapshot, event: monitor_pb2.TaskWithdrawn) -> None:
    worker_round = _get_or_add_worker_round(snapshot, event.round, event.worker)
    if worker_round is not None and worker_round.state not in _FINAL_WORKER_STATES:
        worker_round.state = monitor_pb2.WORKER_STATE_IDLE
        worker_round.reason = event.reason


def _on_round_aggregated(snapshot: Snapshot, event: monitor_pb2.RoundAggregated) -> None:
    view = _find_round(snapshot, event.round)
    if view is None:
        return
    view.updates = event.updates
    view.model_sha256 = event.model_sha256
    view.wall_s = max(0.0, snapshot.updated_unix_s - view.started_unix_s)
    _set_metrics(view.train_metrics, event.train_metrics)


def _on_model_evaluated(snapshot: Snapshot, event: monitor_pb2.ModelEvaluated) -> None:
    if event.round == 0:
        _set_metrics(snapshot.initial_metrics, event.metrics)
        if read_plan(snapshot).has_trained_start:
            snapshot.initial_sums[:], snapshot.confusion[:] = event.sums, event.confusion
            record_best_round(snapshot, event)
        return
    view = _find_round(snapshot, event.round)
    if view is not None:
        _set_metrics(view.metrics, event.metrics)
        view.wall_s = event.wall_s or view.wall_s
        view.evaluated = True
        view.unfinished = event.unfinished
        record_best_round(snapshot, event)
        view.sums[:] = event.sums
        if event.unfinished and has_finished_model(snapshot):
            return
        snapshot.scored_round = snapshot.scored_round if event.refused else event.round
        if event.confusion:
            snapshot.confusion[:], snapshot.confusion_round = event.confusion, event.round


def count_held_out(view: RoundView) -> dict[str, int]:
    """The number of examples on which each worker has scored the model of a round."""
    return {worker.name: worker.held_out for worker in view.workers if worker.held_out}


def _on_hand_over_planned(snapshot: Snapshot, event: monitor_pb2.HandOverPlanned) -> None:
    snapshot.hand_over_plan.CopyFrom(event)
    snapshot.hand_over_plan.SetInParent()
    if event.skips_rounds:
        snapshot.spec.rounds = 0


def _on_scores_received(snapshot: Snapshot, event: monitor_pb2.ScoresReceived) -> None:
    if not event.round:
        snapshot.sums_round.SetInParent()
    worker_round = _get_or_add_worker_round(snapshot, event.round, event.worker)
    if event.is_comparison:
        snapshot.comparison_bytes += event.bytes_up
    elif worker_round is not None:
        worker_round.bytes_up += event.bytes_up
        _add_seconds(worker_round, event)
        if not event.purpose:
            worker_round.held_out = event.examples
            _set_metrics(worker_round.scores, metrics.omit_burst_scores(event.metrics))
            if snapshot.HasField("burst"):
                _set_groups(worker_round.groups, read_groups(snapshot.spec, event))
    if snapshot.HasField("burst"):
        worker = _get_or_add_worker(snapshot, event.worker)
        # Earlier versions have scored the model before a burst in its first round, and others with this purpose later
        is_earlier_model = event.purpose == IN_USE and (event.is_comparison or event.round == snapshot.burst.round)
        if not event.round or is_earlier_model:
            _set_groups(worker.burst_start, read_groups(snapshot.spec, event))
        if is_earlier_model:  # the change in its scores is the drift
            worker.drift.clear()
            worker.drift.update(
                {name: n - worker.scores[name] for name, n in event.metrics.items() if name in worker.scores}
            )


def _on_burst_started(snapshot: Snapshot, event: monitor_pb2.BurstStarted) -> None:
    snapshot.burst.CopyFrom(event)
    for worker in snapshot.workers:
        worker.burst_start.clear()


def _on_model_chosen(snapshot: Snapshot, event: monitor_pb2.ModelChosen) -> None:
    snapshot.model_round, snapshot.model_since_unix_s = event.model_round, snapshot.updated_unix_s
    snapshot.scored_round = snapshot.confusion_round = event.model_round
    snapshot.unfinished_round = 0
    snapshot.confusion[:] = event.confusion
    for worker in snapshot.workers:  # their scores are of another model
        worker.scores.clear()
        worker.drift.clear()
    if not event.automatic:
        show_round(snapshot, event.model_round, event.evaluation)
        _add_note(snapshot, f"the run goes back to the model of round {event.model_round}")
        return
    snapshot.hand_over.CopyFrom(event)
    settle_best_round(snapshot, event.model_round, event.after if event.model_round else event.before)


def _on_baselines_planned(snapshot: Snapshot, event: monitor_pb2.BaselinesPlanned) -> None:
    snapshot.baselines.CopyFrom(event)
    del snapshot.baseline_scores[:]  # baselines that are planned again start again


def _on_baseline_evaluated(snapshot: Snapshot, event: monitor_pb2.BaselineEvaluated) -> None:
    snapshot.baseline_scores.append(event)


def _on_data_agreed(snapshot: Snapshot, event: monitor_pb2.DataAgreed) -> None:
    if snapshot.HasField("data") and (added := event.classes[len(snapshot.data.classes) :]):
        _add_note(snapshot, f"{_format_round_prefix(snapshot)}new classes", ", ".join(added))
        forget_best_rounds(snapshot, 0)  # scores with fewer classes cannot be compared
    snapshot.data.CopyFrom(event)
    snapshot.spec.settings.update(event.settings)


def _on_frozen_file_requested(snapshot: Snapshot, event: monitor_pb2.FrozenFileRequested) -> None:
    snapshot.preparing_file = one_line(event.setting)
    snapshot.preparing_download = describe_download(event)


def _on_frozen_file_pinned(snapshot: Snapshot, event: monitor_pb2.FrozenFilePinned) -> None:
    snapshot.frozen_files.append(event)
    snapshot.spec.settings[event.setting] = event.value


def _on_frozen_file_sent(snapshot: Snapshot, event: monitor_pb2.FrozenFileSent) -> None:
    if event.is_comparison:
        snapshot.comparison_bytes += event.bytes_down
    else:
        snapshot.frozen_bytes_down += event.bytes_down


def _on_run_noted(snapshot: Snapshot, event: monitor_pb2.RunNoted) -> None:
    _add_note(snapshot, event.text)
    if event.is_about_code and len(snapshot.code_notes) < MAX_NOTES:
        snapshot.code_notes.append(one_line(event.text))
    snapshot.spec.settings.update(event.settings)
    add_sums_of_note(snapshot, one_line(event.text))


def _on_sums_finished(snapshot: Snapshot, event: monitor_pb2.SumsFinished) -> None:
    if event.round:
        snapshot.renewal.CopyFrom(event)
    if not (event.obstacle and event.round):  # else the model keeps its earlier sums
        snapshot.sums.CopyFrom(event)


def _on_run_planned(snapshot: Snapshot, event: monitor_pb2.RunPlanned) -> None:
    snapshot.plan.CopyFrom(event)
    snapshot.spec.rounds = event.rounds
    # A run that was interrupted before its first checkpoint begins anew, and may have another start
    snapshot.ClearField("initial_metrics")


def _on_models_compared(snapshot: Snapshot, event: monitor_pb2.ModelsCompared) -> None:
    snapshot.replacement.CopyFrom(convert_comparison(snapshot, event))


def _on_replacement_checked(snapshot: Snapshot, event: monitor_pb2.ReplacementChecked) -> None:
    (snapshot.deployment if event.earlier_run else snapshot.replacement).CopyFrom(event)


def _on_labels_checked(snapshot: Snapshot, event: monitor_pb2.LabelsChecked) -> None:
    snapshot.labels.CopyFrom(event)


def _on_predictions_counted(snapshot: Snapshot, event: monitor_pb2.PredictionsCounted) -> None:
    snapshot.predictions.CopyFrom(event)


def _on_samples_published(snapshot: Snapshot, event: monitor_pb2.SamplesPublished) -> None:
    snapshot.samples.CopyFrom(event)


def _on_checkpoint_written(snapshot: Snapshot, event: monitor_pb2.CheckpointWritten) -> None:
    view = _find_round(snapshot, event.round)
    if view is not None:
        view.checkpointed = True
    snapshot.fault, snapshot.failed_attempts = "", 0
    snapshot.unfinished_round = event.round if event.unfinished else 0
    if event.unfinished:
        snapshot.models_refused += event.HasField("model_round")
        return
    if event.HasField("model_round"):  # the new model was refused, and an older one stays the current one
        snapshot.models_refused += 1
        forget_best_rounds(snapshot, event.round)  # older versions do not mark its scores as refused
        if (find_best_round(snapshot) or 0) > event.model_round:  # that round has led to the refused one
            kept = _find_round(snapshot, event.model_round) if event.model_round else None
            settle_best_round(snapshot, event.model_round, kept.metrics if kept else snapshot.initial_metrics)
        snapshot.scored_round = event.model_round
        if snapshot.model_round != event.model_round:  # a whole cycle is refused
            snapshot.model_round = event.model_round
            for worker in snapshot.workers:
                worker.scores.clear()
        return
    snapshot.model_round, snapshot.model_since_unix_s = event.round, snapshot.updated_unix_s
    if snapshot.HasField("burst") and snapshot.rounds:
        record_burst_scores(snapshot, event.round, list(snapshot.rounds[-1].workers))
        scores = {worker_round.name: worker_round.scores for worker_round in snapshot.rounds[-1].workers}
        for worker in snapshot.workers:
            worker.scores.clear()
            worker.scores.update(scores.get(worker.name, {}))


def _on_checkpoint_skipped(snapshot: Snapshot, event: monitor_pb2.CheckpointSkipped) -> None:
    _add_note(snapshot, f"{event.file} is damaged and was skipped", event.reason)


def _on_pause_requested(snapshot: Snapshot, _: monitor_pb2.PauseRequested) -> None:
    if not is_over(snapshot.state):  # the last round may have ended before the request arrived
        snapshot.state = control_pb2.RUN_STATE_PAUSING


def _on_run_paused(snapshot: Snapshot, event: monitor_pb2.RunPaused) -> None:
    snapshot.state = control_pb2.RUN_STATE_PAUSED
    _set_wait_condition(snapshot, event)
    waits = format_wait_condition(event)
    if event.fault:
        snapshot.fault = event.fault
        snapshot.failed_attempts += 1
        _add_note(snapshot, "the round will be repeated", event.fault)
    _add_note(snapshot, _format_round_prefix(snapshot) + (f"waiting {waits}" if waits else "paused"))


def _set_wait_condition(snapshot: Snapshot, wait: monitor_pb2.RunPaused) -> None:
    snapshot.until_examples, snapshot.until_workers = wait.until_examples, wait.until_workers
    snapshot.until_unix_s, snapshot.until_upgraded = wait.until_unix_s, wait.until_upgraded


def _on_run_resumed(snapshot: Snapshot, event: monitor_pb2.RunResumed) -> None:
    if event.min_workers:
        snapshot.spec.min_workers = event.min_workers
        _add_note(snapshot, f"{_format_round_prefix(snapshot)}resumed with --min-workers {event.min_workers}")
    if snapshot.state == control_pb2.RUN_STATE_PAUSING:
        snapshot.state = control_pb2.RUN_STATE_RUNNING
    else:
        _mark_active(snapshot, control_pb2.RUN_STATE_WAITING)


def _mark_active(snapshot: Snapshot, state: control_pb2.RunState.ValueType) -> None:
    """Mark a run as not ended. A requested pause stays requested."""
    _set_wait_condition(snapshot, monitor_pb2.RunPaused())
    snapshot.ClearField("reason")
    snapshot.ClearField("exit_code")
    if snapshot.state != control_pb2.RUN_STATE_PAUSING:
        snapshot.state = state


def _on_run_finished(snapshot: Snapshot, event: monitor_pb2.RunFinished) -> None:
    _set_wait_condition(snapshot, monitor_pb2.RunPaused())
    snapshot.fault, snapshot.failed_attempts = "", 0
    snapshot.state = event.state
    snapshot.reason = event.reason
    snapshot.exit_code = event.exit_code


def _find_worker(snapshot: Snapshot, name: str) -> WorkerView | None:
    place = _find_place(snapshot, name)
    return snapshot.workers[place] if place < len(snapshot.workers) and snapshot.workers[place].name == name else None


def _find_place(snapshot: Snapshot, name: str) -> int:
    """The workers are sorted by name. A simulation has thousands, so no event of one worker may visit all."""
    return bisect.bisect_left(snapshot.workers, name, key=attrgetter("name"))


def _get_or_add_worker(snapshot: Snapshot, name: str) -> WorkerView:
    place, workers = _find_place(snapshot, name), snapshot.workers
    if place == len(workers) or workers[place].name != name:
        workers.insert(place, WorkerView(name=name))
    return workers[place]


def _find_round(snapshot: Snapshot, round_number: int) -> RoundView | None:
    if not round_number:
        return snapshot.sums_round if snapshot.HasField("sums_round") else None
    # Almost always the newest round.
    view = next((view for view in reversed(snapshot.rounds) if view.round == round_number), None)
    return None if view is None or view.HasField("merged") else view


def _get_or_add_worker_round(snapshot: Snapshot, round_number: int, name: str) -> WorkerRound | None:
    view = _find_round(snapshot, round_number)
    if view is None:
        return None
    return next((worker_round for worker_round in view.workers if worker_round.name == name), None) or view.workers.add(
        name=name
    )


def _set_metrics(target: Any, source: Any) -> None:
    target.clear()
    target.update(source)


def _set_groups(target: Any, groups: Mapping[str, monitor_pb2.GroupScore]) -> None:
    target.clear()
    for name, score in groups.items():
        target[name].CopyFrom(score)


def _format_round_prefix(snapshot: Snapshot) -> str:
    return f"round {snapshot.rounds[-1].round}: " if snapshot.rounds else ""


def _add_note(snapshot: Snapshot, text: str, reason: str = "") -> None:
    snapshot.notes.append(one_line(f"{text}: {reason}" if reason else text))
    del snapshot.notes[:-MAX_NOTES]


_REDUCERS: Final[dict[str, Callable[[Snapshot, Any], None]]] = {
    name.removeprefix("_on_"): function for name, function in globals().items() if name.startswith("_on_")
}
"""The function `_on_KIND` handles the events whose payload is `KIND`."""
