"""Remembers the scores of single examples while the aggregator compares models, and reports the paired sums.

They are kept on the disk, because on Flower's own engines each task has a new process.
"""

from __future__ import annotations

import os
from typing import Final

import numpy as np
import xxhash

from neurofed import metrics
from neurofed.options.compatibility import is_masked
from neurofed.scoring.best import choose_score
from neurofed.scoring.paired import list_example_scores, name_pair, sum_differences
from neurofed.scoring.scores import Evaluation
from neurofed.transport.site_records import MAX_MODELS
from neurofed.v1.control_pb2 import RunSpec
from worker.state import State, StateStore
from workloads.own_data import OwnData

_STATE_NAME: Final = "compared-scores"


def pair_scores(
    run: RunSpec, own_data: OwnData, scores: Evaluation, model: int, store: StateStore, run_id: str
) -> dict[str, list[float]]:
    """The sums that compare a model with each earlier one of its comparison. The model 0 begins a comparison.

    Under secure aggregation there are none, because they would show the number of examples.
    """
    balanced = {metrics.BALANCED_ACCURACY: 0.0} if scores.scores else {}
    name = choose_score(run, {**scores, **balanced})
    found = list_example_scores(scores, name)
    if found is None or is_masked(run):
        return {}
    facts = {"score": name, "examples": _hash_examples(own_data)}
    stored = store.load(run_id, _STATE_NAME, 1) if model else None
    earlier = dict(stored.arrays) if stored and stored.facts == facts and len(stored.arrays) < MAX_MODELS else {}
    store.save(run_id, _STATE_NAME, State(0, {**earlier, str(model): np.array(found.values)}, facts))
    pairs = {name_pair(name, int(key)): sum_differences(values.tolist(), found) for key, values in earlier.items()}
    return {key: [float(value) for value in sums] for key, sums in pairs.items() if sums}


def _hash_examples(own_data: OwnData) -> str:
    readable = (example.path for example in own_data.test if example.path not in own_data.unreadable)
    return xxhash.xxh3_64_hexdigest(os.fsencode("\0".join(readable)))
