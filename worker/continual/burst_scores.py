"""Scores a model on old and on new held-out examples, so that new labels cannot outvote old ones.

The old examples are those that the worker held out when the run's current model was accepted. It knows them by their
content, so an example stays old with a corrected label.
"""

from __future__ import annotations

import copy
import math
import os
from collections.abc import Callable, Mapping, Sequence
from statistics import fmean

import numpy as np
import numpy.typing as npt
import xxhash

from neurofed import metrics
from neurofed.scoring.bursts import MAX_OLD_LABELS, NEW, OLD, OLD_LABELS, choose_burst_score
from neurofed.scoring.scores import Evaluation
from worker.compat.contents import hash_earlier_contents, upgrade_contents
from worker.data.split_history import find_history
from worker.state import State, StateStore
from worker.sums.example_digests import hash_contents
from worker.task import RoundState, TaskConfig
from worker.trainer import Trainer
from workloads.own_data import Example, OwnData

_STATE_PREFIX = "held-out-since-"
_LABELS_PREFIX = "labelled-since-"
_ANY_ROUND = 1 << 31


def find_old_examples(own_data: OwnData, state: RoundState, task: TaskConfig) -> npt.NDArray[np.bool_]:
    """Whether each held-out example is old. This stores the round of those that the run scores for the first time."""
    contents = hash_contents(own_data.folder, own_data.test)
    key, round_number = _STATE_PREFIX + task.data, task.evaluated_round
    accepted = (task.burst_round or 1) - 1 if task.accepted_round is None else task.accepted_round
    # Round 0 has the files of round 1
    last_old = accepted if task.accepted_round is None else max(1, accepted)
    if not task.unseen_by:  # else some examples are left out
        known = _load_rounds(state.store, state.run_id, key, round_number)
        rounds = _look_up_rounds(known, contents, round_number)
        _store_rounds(state, key, round_number, known, [digest >> 1 for digest in contents.values()], rounds)
    if not (other_run := task.unseen_by or (task.initial_model if task.accepted_round == 0 else "")):
        return rounds <= last_old
    history = find_history({run.name: [run] for run in state.store.folder.glob("*/")}, other_run)
    history = upgrade_contents(history, own_data.folder, contents)
    was_held_out = np.isin(np.fromiter(contents.values(), np.uint64), history.held_out_contents)
    if not task.unseen_by:
        return was_held_out
    known = _load_rounds(state.store, other_run, key, _ANY_ROUND)
    return was_held_out & (_look_up_rounds(known, contents, 0) <= last_old)


def date_labels(own_data: OwnData, state: RoundState, name: str, round_number: int) -> list[tuple[Example, int]]:
    """Each labelled example, held out or not, with the round since which its content has that label. This stores them.

    Those of the first call get round -1: an earlier version or run may have trained on them.
    """
    examples = [example for example in (*own_data.train, *own_data.test) if example.label]
    if not examples:
        return []
    digests = _hash_labels(examples, hash_contents(own_data.folder, examples))
    earlier = _hash_labels(examples, hash_earlier_contents(own_data.folder, (example.path for example in examples)))
    known = _load_rounds(state.store, state.run_id, _LABELS_PREFIX + name, round_number)
    default = round_number if known else -1
    pairs = zip(digests, earlier, strict=True)
    rounds = np.array([known.get(digest, known.get(old, default)) for digest, old in pairs], np.int64)
    _store_rounds(state, _LABELS_PREFIX + name, round_number, known, digests, rounds)
    return list(zip(examples, rounds.tolist(), strict=True))


def sample_old_labels(dated: Sequence[tuple[Example, int]], accepted_round: int) -> list[Example]:
    """Examples that had their label in that round. The sample is evenly spaced, so each model gets the same one."""
    old = [example for example, since in dated if since <= accepted_round]
    return old[:: math.ceil(len(old) / MAX_OLD_LABELS) or 1]


def _hash_labels(examples: Sequence[Example], contents: Mapping[str, int]) -> list[int]:
    return [xxhash.xxh3_64_intdigest(f"{contents[one.path]}/{one.label}".encode()) >> 1 for one in examples]


def _load_rounds(store: StateStore, run_id: str, key: str, round_number: int) -> dict[int, int]:
    """The round in which each digest was first recorded."""
    stored = store.load(run_id, key, round_number + 1)
    return dict(stored.arrays["rounds"].tolist()) if stored else {}


def _look_up_rounds(known: Mapping[int, int], contents: Mapping[str, int], default: int) -> npt.NDArray[np.int64]:
    """Versions up to 0.10 have recorded the digest of an example's path."""
    by_path = {path: known.get(xxhash.xxh3_64_intdigest(os.fsencode(path)) >> 1, default) for path in contents}
    return np.array([known.get(digest >> 1, by_path[path]) for path, digest in contents.items()], np.int64)


def _store_rounds(
    state: RoundState,
    key: str,
    round_number: int,
    known: Mapping[int, int],
    digests: Sequence[int],
    rounds: npt.NDArray[np.int64],
) -> None:
    if not known.keys() >= set(digests):
        rows = np.stack([np.array(digests, np.int64), rounds], axis=1)
        state.store.save(state.run_id, key, State(round_number, {"rounds": rows}))


def score_groups(
    trainer: Trainer,
    own_data: OwnData,
    is_old: npt.NDArray[np.bool_],
    whole: Evaluation,
    evaluate: Callable[[], Evaluation],
) -> dict[str, float]:
    """The main score and the size of each group, as metrics.

    Args:
        trainer: has the examples, before and afterwards.
        own_data: the examples.
        is_old: the result of `find_old_examples`.
        whole: the scores on all of them.
        evaluate: scores the model on the trainer's held-out examples.
    """
    name = choose_burst_score(trainer.run, whole)
    found: dict[str, float] = {}
    for group, is_member in ((OLD, is_old), (NEW, ~is_old)):
        members = [example for example, member in zip(own_data.test, is_member, strict=True) if member]
        scores = (
            whole
            if not whole or len(members) == len(own_data.test)
            else _score_part(trainer, own_data, members, evaluate)
        )
        found |= _to_metrics(group, scores.get(name, math.nan), scores, len(members))
    return found


def score_labels(
    group: str, trainer: Trainer, own_data: OwnData, examples: Sequence[Example], evaluate: Callable[[], Evaluation]
) -> dict[str, float]:
    """As `score_groups`, for examples that need not be held out. Old labels get the score `CONFIDENCE`."""
    scores = _score_part(trainer, own_data, [example._replace(held_out=True) for example in examples], evaluate)
    value = scores.get(metrics.ACCURACY, math.nan)
    if group == OLD_LABELS and scores.scores and (answers := scores.scores.answers):
        value = fmean(answer.confidence * answer.is_correct for answer in answers)
    return _to_metrics(group, value, scores, len(examples))


def _score_part(
    trainer: Trainer, own_data: OwnData, examples: Sequence[Example], evaluate: Callable[[], Evaluation]
) -> Evaluation:
    if not examples:
        return Evaluation({})
    part = copy.copy(own_data)
    part.test = examples
    trainer.use_own_data(part)
    scores = evaluate()
    trainer.use_own_data(own_data)
    return scores


def _to_metrics(group: str, value: float, scores: Evaluation, examples: int) -> dict[str, float]:
    if not math.isfinite(value):
        return {}
    key = f"{metrics.BURST}/{group}"
    return {key: float(value), f"{key}/examples": scores.scores.examples if scores.scores else examples}
