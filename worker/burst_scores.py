"""Scores a standing run's model on old and on new held-out examples, so that a burst can show its effect on each.

New examples are those that the worker first had in the burst's first round. Later ones are in neither group. So all
models of a burst are scored on the same examples.
"""

from __future__ import annotations

import copy
import os
from collections.abc import Callable

import numpy as np
import numpy.typing as npt
import xxhash

from neurofed import metrics
from neurofed.scoring.bursts import NEW, OLD, choose_burst_score
from neurofed.scoring.scores import Evaluation
from worker.state import State
from worker.task import RoundState
from worker.trainer import Trainer
from workloads.own_data import OwnData

_STATE_PREFIX = "held-out-since-"


def find_first_rounds(own_data: OwnData, state: RoundState, name: str, round_number: int) -> npt.NDArray[np.int64]:
    """The round in which each held-out example of the data `name` was first scored. This stores the new ones."""
    digests = [xxhash.xxh3_64_intdigest(os.fsencode(example.path)) >> 1 for example in own_data.test]
    stored = state.store.load(state.run_id, _STATE_PREFIX + name, round_number + 1)
    known = dict(stored.arrays["rounds"].tolist()) if stored else {}
    rows = np.array([(digest, known.get(digest, round_number)) for digest in digests], np.int64).reshape(-1, 2)
    if not known.keys() >= set(digests):
        state.store.save(state.run_id, _STATE_PREFIX + name, State(round_number, {"rounds": rows}))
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
    found = {}
    for group, is_member in ((OLD, ages > 0), (NEW, ages == 0)):
        part = copy.copy(own_data)
        part.test = [example for example, member in zip(own_data.test, is_member, strict=True) if member]
        scores = whole if part.test else Evaluation({})
        if 0 < len(part.test) < len(own_data.test):
            trainer.use_own_data(part)
            scores = evaluate()
            trainer.use_own_data(own_data)
        if np.isfinite(scores.get(name, np.nan)):
            found[f"{metrics.BURST}/{group}"] = float(scores[name])
            found[f"{metrics.BURST}/{group}/examples"] = scores.scores.examples if scores.scores else len(part.test)
    return found
