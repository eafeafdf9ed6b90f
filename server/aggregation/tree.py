"""Federated averaging over a tree of aggregators, with the same model as with a single aggregator.

A relay cannot send the mean of its workers, because the mean of rounded means differs from the exact mean. So it sends
the sum, which consists of integers (see `exact`). Sums can be added in any order and over any tree, and only the top
aggregator divides. So the result is the same, bit for bit, as with all workers at one aggregator.

    TREE       for the top aggregator: accepts models, like `fedavg`, and sums
    PARTIAL    for a relay: accepts the same, and returns the sum instead of the mean

A sum has 12 bytes for each parameter, as much as three updates of 32-bit numbers, for any number of workers.
"""

from __future__ import annotations

import numpy as np

from neurofed import metrics
from neurofed.errors import UpdateError
from neurofed.transport.tensors import select_float_tensors
from server.aggregation import fedavg
from server.aggregation.base import Array, Model, Rule, Update
from server.aggregation.exact import FRACTION_BITS, LOW_BITS
from server.aggregation.fedavg import AverageState

LOW, HIGH = "sum/low", "sum/high"
"""Names of a sum's arrays: the 64-bit words, and the bytes of the upper words, which have 32 bits, or 64 for very large
values. Tensors have other names."""


def is_sum(model: Model) -> bool:
    """Whether an update is a sum of updates."""
    return model.keys() == {LOW, HIGH}


def _add(state: AverageState, update: Update) -> AverageState:
    if not is_sum(update.model):
        return fedavg.add(state, update)
    if (words := _parse_words(update)) is None:
        raise UpdateError("the arrays are not a sum of updates: their types or shapes are wrong")
    state.sums.merge(*words, update.examples)
    return state


def _parse_words(update: Update) -> tuple[Array, Array] | None:
    """The words of a sum; None if the arrays are not a valid sum."""
    low, high = np.asarray(update.model[LOW]), np.asarray(update.model[HIGH])
    if low.dtype != np.int64 or high.dtype != np.uint8 or low.ndim != 1:
        return None
    upper_type = {(8 * low.size,): "<i8", (4 * low.size,): "<i4"}.get(high.shape)
    return (low, np.ascontiguousarray(high).view(upper_type)) if upper_type else None


def _finish_partial(state: AverageState) -> Model:
    low, high = state.sums.words()
    return {LOW: low, HIGH: high.astype(high.dtype.newbyteorder("<"), copy=False).view(np.uint8)}


def _report_examples(state: AverageState) -> dict[str, float]:
    return {metrics.NUM_EXAMPLES: state.sums.weight}


def _mean_model(update: Update, base: Model) -> Model:
    """The model of an update, or the mean of a sum."""
    if not is_sum(update.model):
        return update.model
    words = _parse_words(update)
    if words is None or words[0].size != sum(array.size for array in select_float_tensors(base).values()):
        return {}
    low, high = words
    mean = (low.astype(np.float64) + high * 2.0**LOW_BITS) * (2.0**-FRACTION_BITS / max(1, update.examples))
    means, start = dict(base), 0
    for name, like in select_float_tensors(base).items():
        means[name] = mean[start : start + like.size].reshape(like.shape).astype(like.dtype)
        start += like.size
    return means


TREE: Rule[AverageState] = Rule("tree", fedavg.init, _add, fedavg.finish, seen=_mean_model)
PARTIAL: Rule[AverageState] = Rule(
    "partial", fedavg.init, _add, _finish_partial, numbers=_report_examples, seen=_mean_model
)
