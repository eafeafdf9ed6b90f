"""Refuses updates that are too far from the global model, compared with the updates of earlier rounds.

Aggregation rules refuse updates with wrong shapes or values. This check refuses updates that are valid, but not
plausible. The limit of a round is set before its first update arrives. So the result does not depend on the order of
arrival.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from neurofed.errors import UpdateError
from neurofed.transport.tensors import is_floating, is_statistic
from server.aggregation import native
from server.aggregation.base import Model, pieces

_Array = npt.NDArray[Any]
_BLOCK_ELEMENTS = 1 << 18

LIMIT_FACTOR = 10.0
"""The limit is this factor times `NormScreen.typical_distance`, or in the first round times the model's norm."""


class NormScreen:
    """Refuses updates that lie too far from the global model.

    Attributes:
        typical_distance: the largest median distance of a round's updates so far. 0 before the first round.
        inherited_distance: `typical_distance` of the run that trained the first model. Updates of a trained model are
            small until the data change, so they alone would set a limit that honest workers exceed.
        left_out: the frozen tensors that models and updates lack. They count in the model's norm.
    """

    def __init__(self) -> None:
        self.typical_distance = self.inherited_distance = 0.0
        self.left_out: Model = {}

    def check_distance(self, model: Model, update: Model) -> float:
        """Compute the distance of an update from the global model, and check it.

        Raises:
            UpdateError: if the distance is above the limit, or the update has NaN or infinite values.
        """
        distance = _compute_distance(model, update)
        limit = LIMIT_FACTOR * (self.typical_distance or _compute_distance({**model, **self.left_out}, {}))
        if not math.isfinite(distance):
            raise UpdateError("the update contains NaN or infinity")
        if limit and distance > limit:
            raise UpdateError(
                f"the update differs from the global model by {distance:.3g}, more than the limit of {limit:.3g}: "
                "use --local-steps if this worker has far more data than the others"
            )
        return distance

    def record_distances(self, distances: Sequence[float]) -> None:
        """Record the distances of a round's aggregated updates."""
        if distances:
            self.typical_distance = max(self.typical_distance, self.inherited_distance, statistics.median(distances))


def _compute_distance(model: Model, other: Model) -> float:
    """The Euclidean norm of `other - model` over the averaged tensors. Tensors that `other` lacks count as zeros."""
    total = 0.0
    for name, array in model.items():
        if is_floating(array):
            fits = name in other and other[name].shape == array.shape
            pair = array, other[name] if fits else np.broadcast_to(array.dtype.type(0), array.shape)
            # Statistics of batch norms grow by factors, and would hide all weights
            total += _sum_squared_differences(*(map(np.arcsinh, pair) if is_statistic(name) else pair))
    return math.sqrt(total) if math.isfinite(total) else math.inf


def _sum_squared_differences(first: _Array, second: _Array) -> float:
    """The sum of the squared differences of two tensors."""
    if (total := native.squared_distance(first, second)) is not None:
        return total
    flat, other, total = first.reshape(-1), second.reshape(-1), 0.0
    with np.errstate(all="ignore"):
        for piece in pieces(flat.size, _BLOCK_ELEMENTS):  # float64 copies of all values would need much memory
            delta = flat[piece].astype(np.float64) - other[piece]
            total += float(np.square(delta, out=delta).sum())
    return total
