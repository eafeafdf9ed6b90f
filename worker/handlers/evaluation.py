"""Answers `evaluate` with the scores of a model on the worker's held-out examples."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from flwr.app import ConfigRecord, Context, Message, MetricRecord, RecordDict

from neurofed import metrics
from neurofed.options.compatibility import is_masked
from neurofed.scoring.bursts import LABELS, OLD_LABELS
from neurofed.scoring.scores import Evaluation
from neurofed.transport.record_names import (
    AT_SITES,
    CANDIDATE,
    HAND_OUT,
    IN_USE,
    METRICS,
)
from neurofed.transport.site_records import CAUSE, SITE
from worker.continual.burst_scores import date_labels, find_old_examples, sample_old_labels, score_groups, score_labels
from worker.handlers.messages import read_inputs
from worker.handlers.site_scores import score_site
from worker.handlers.trainers import PERSONAL, ModelCallback, Trainers, pass_on_model
from worker.privacy.disclosure import (
    disclose_scores,
    tells_counts,
)
from worker.task import (
    RoundState,
    TaskConfig,
)
from worker.trainer import Trainer
from worker.training.comparison import pair_scores
from workloads.own_data import OwnData
from workloads.training.constants import load_constants


def evaluate(trainers: Trainers, on_model: ModelCallback, message: Message, context: Context) -> Message:
    """Score the task's model. A model that is only deployed gets no scores."""
    arrays, _, config = read_inputs(message)
    task = TaskConfig.parse(config, context.node_config)
    trainer = trainers.get(config, context)
    state = RoundState(context, message, task)
    arrays = {**load_constants(config), **arrays}
    personal = state.load(PERSONAL) if trainer.initial_personal else {}
    if task.purpose not in (CANDIDATE, AT_SITES):
        pass_on_model(on_model, state, task, trainer, arrays, personal)
    if task.purpose == HAND_OUT:
        return Message(RecordDict({METRICS: MetricRecord({metrics.NUM_EXAMPLES: 0})}), reply_to=message)

    score = partial(trainer.evaluate, arrays, personal)
    if task.purpose == AT_SITES:
        answer: dict[str, Any] = {CAUSE: "it has not trained the personal layers of this model"}
        if personal or not trainer.initial_personal:
            folder = trainers.open_folder(task.data, context.node_config)
            answer = score_site(trainer, {**arrays, **personal}, folder, task, state, context.node_config)
        # These scores are not among the metrics, which a run would log and average
        return Message(RecordDict({SITE: ConfigRecord(answer), METRICS: MetricRecord()}), reply_to=message)

    paired = {}
    if task.data:
        own_data = trainers.use_own_data(trainer, task, context, state, task.evaluated_round)
        held_out = 0 if own_data.only_chooses and task.compared_model is None else len(own_data.test)
        scores = score() if held_out else Evaluation({})
        if task.compared_model is not None and scores:
            paired = pair_scores(trainer.run, own_data, scores, task.compared_model, state.store, state.run_id)
            scores.update({metrics.KNOWN_GROUPS: 1.0} if own_data.only_chooses else {})
        _add_cycle_scores(scores, score, trainer, task, state, own_data)
    else:  # only Flower's strategies ask for this
        with trainer.task.use_test_partition(task.partition, task.partitions) as held_out:
            scores = score() if held_out else Evaluation({})

    by_class = tells_counts(context.node_config, scores, trainer.task.classes)
    table = disclose_scores(trainer.run, scores, held_out, by_class=by_class)
    return Message(RecordDict({METRICS: MetricRecord({**table, **paired})}), reply_to=message)


def _add_cycle_scores(
    scores: Evaluation,
    score: Callable[[], Evaluation],
    trainer: Trainer,
    task: TaskConfig,
    state: RoundState,
    own_data: OwnData,
) -> None:
    """In a continual run and in a comparison, add the scores of old and of new examples."""
    first_round = task.burst_round
    if first_round is None and task.accepted_round is None:
        return
    groups = score_groups(trainer, own_data, find_old_examples(own_data, state, task), scores, score)
    if is_masked(trainer.run):  # the groups' sizes would be revealed, and only a comparison needs their scores
        is_needed = task.accepted_round is not None
        scores.update({key: value for key, value in groups.items() if is_needed and not key.endswith("/examples")})
        return
    scores.update(groups)
    if first_round is None or task.unseen_by:
        return
    dated = date_labels(own_data, state, task.data, task.evaluated_round)
    if trainer.run.privacy not in ("", "none"):  # nothing about training examples may leave the worker in the clear
        return
    if task.purpose == IN_USE:
        new = [example for example, since in dated if since >= first_round]
        scores.update(score_labels(LABELS, trainer, own_data, new, score))
    if task.accepted_round and own_data.test:  # the model of round 0 may have learned other labels
        old = sample_old_labels(dated, task.accepted_round)
        scores.update(score_labels(OLD_LABELS, trainer, own_data, old, score))
