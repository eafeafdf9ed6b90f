"""Late updates, as in buffered asynchronous aggregation (FedBuff, Nguyen et al. 2022).

An update is late if the worker started from the global model of an earlier round. The worker's change of that model is
scaled down by its age, and added to the current global model. The result is like an update from this round, so every
aggregation rule can use it. An update that is not late stays the same, bit for bit.
"""

from __future__ import annotations

import math
from typing import Any

import numpy as np
import numpy.typing as npt

from neurofed.transport.tensors import is_floating
from server.aggregation.base import Model


def compute_staleness_weight(staleness: int) -> float:
    """The weight of an update that is `staleness` rounds late: 1 / sqrt(1 + staleness)."""
    return 1.0 / math.sqrt(1.0 + staleness)


def rebase_update(update: Model, base: Model, model: Model, staleness: int) -> Model:
    """Convert an update that started from `base` into one that starts from `model`.

    Args:
        update: the worker's model. Tensors with wrong shapes or types are not changed. The aggregation rule refuses
            them.
        base: the global model from which the worker started.
        model: the current global model.
        staleness: the number of rounds between `base` and `model`.

    Returns:
        `model + weight * (update - base)` for the averaged tensors, computed in float64 and rounded once.
    """
    if staleness == 0:
        return update
    return {
        name: _rebase_tensor(array, base, model, name, compute_staleness_weight(staleness))
        for name, array in update.items()
    }


def _rebase_tensor(array: npt.NDArray[Any], base: Model, model: Model, name: str, factor: float) -> npt.NDArray[Any]:
    current = model.get(name)
    if current is None or not is_floating(current) or (array.shape, array.dtype) != (current.shape, current.dtype):
        return array
    with np.errstate(all="ignore"):  # the aggregation rule refuses NaN and infinity
        step = (array.astype(np.float64) - base[name]) * factor
        return (current + step).astype(current.dtype)
