"""Scores a standing run's model on old and on new held-out examples, so that a burst can show its effect on each.

New examples are those that the worker first had in the burst's first round. Later ones are in neither group. So all
models of a burst are scored on the same examples.
"""

from __future__ import annotations

import copy
import os
from collections.abc import Callable, Sequence

import numpy as np
import numpy.typing as npt
import xxhash

from neurofed import metrics
from neurofed.scoring.bursts import LABELS, NEW, OLD, choose_burst_score
from neurofed.scoring.scores import Evaluation
from worker.state import State
from worker.sums.example_digests import hash_examples
from worker.task import RoundState
from worker.trainer import Trainer
from workloads.own_data import Example, OwnData

_STATE_PREFIX = "held-out-since-"
_LABELS_PREFIX = "labelled-since-"


def find_first_rounds(own_data: OwnData, state: RoundState, name: str, round_number: int) -> npt.NDArray[np.int64]:
    """The round in which each held-out example of the data `name` was first scored. This stores the new ones."""
    digests = [xxhash.xxh3_64_intdigest(os.fsencode(example.path)) >> 1 for example in own_data.test]
    return _record_rounds(digests, state, _STATE_PREFIX + name, round_number, round_number)


def find_new_labels(own_data: OwnData, state: RoundState, name: str, round_number: int) -> list[Example]:
    """The examples, held out or not, whose content first has its label in this round. This stores them.

    Those of the first call do not count: an earlier version or run may have trained on them.
    """
    examples = [example for example in (*own_data.train, *own_data.test) if example.label]
    if not examples:
        return []
    pairs = zip(hash_examples(own_data.folder, examples), examples, strict=True)
    digests = [xxhash.xxh3_64_intdigest(f"{digest.content}/{e.label}".encode()) >> 1 for digest, e in pairs]
    rounds = _record_rounds(digests, state, _LABELS_PREFIX + name, round_number, -1)
    return [example for example, first in zip(examples, rounds, strict=True) if first == round_number]


def _record_rounds(
    digests: Sequence[int], state: RoundState, key: str, round_number: int, initial_round: int
) -> npt.NDArray[np.int64]:
    """The round in which each digest was first recorded. Without an earlier record, all get `initial_round`."""
    stored = state.store.load(state.run_id, key, round_number + 1)
    known = dict(stored.arrays["rounds"].tolist()) if stored else {}
    default = round_number if stored else initial_round
    rows = np.array([(digest, known.get(digest, default)) for digest in digests], np.int64).reshape(-1, 2)
    if not known.keys() >= set(digests):
        state.store.save(state.run_id, key, State(round_number, {"rounds": rows}))
    return rows[:, 1]


def score_groups(
    trainer: Trainer,
    own_data: OwnData,
    ages: npt.NDArray[np.int64],
    whole: Evaluation,
    evaluate: Callable[[], Evaluation],
) -> dict[str, float]:
    """The main score and the size of each group, as metrics.

    Args:
        trainer: has the examples, before and afterwards.
        own_data: the examples.
        ages: for each held-out example, the rounds from its first one to the burst's first one.
        whole: the scores on all of them.
        evaluate: scores the model on the trainer's held-out examples.
    """
    name = choose_burst_score(trainer.run, whole)
    found: dict[str, float] = {}
    for group, is_member in ((OLD, ages > 0), (NEW, ages == 0)):
        members = [example for example, member in zip(own_data.test, is_member, strict=True) if member]
        scores = whole if len(members) == len(own_data.test) else _score_part(trainer, own_data, members, evaluate)
        found |= _to_metrics(group, name, scores, len(members))
    return found


def score_new_labels(
    trainer: Trainer, own_data: OwnData, examples: Sequence[Example], evaluate: Callable[[], Evaluation]
) -> dict[str, float]:
    """As `score_groups`, for the result of `find_new_labels`."""
    scores = _score_part(trainer, own_data, [example._replace(held_out=True) for example in examples], evaluate)
    return _to_metrics(LABELS, metrics.ACCURACY, scores, len(examples))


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


def _to_metrics(group: str, name: str, scores: Evaluation, examples: int) -> dict[str, float]:
    if not np.isfinite(scores.get(name, np.nan)):
        return {}
    key = f"{metrics.BURST}/{group}"
    return {key: float(scores[name]), f"{key}/examples": scores.scores.examples if scores.scores else examples}
