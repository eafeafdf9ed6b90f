"""Refuses updates that are too far from the global model, compared with the updates of earlier rounds.

Aggregation rules refuse updates with wrong shapes or values. This check refuses updates that are valid, but not
plausible. The limit of a round is set before its first update arrives. So the result does not depend on the order of
arrival.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from neurofed import metrics
from neurofed.errors import UpdateError
from neurofed.transport.tensors import is_floating, is_statistic
from server.aggregation import native
from server.aggregation.base import Model, pieces

_Array = npt.NDArray[Any]
_BLOCK_ELEMENTS = 1 << 18

LIMIT_FACTOR = 10.0
"""The limit is this factor times `NormScreen.typical_distance`, or in the first round times the model's norm."""
MAX_ALLOWANCE = 100.0
"""More steps than usual raise a worker's limit in proportion, up to this factor."""
_FIRST_ROUND_STEPS = 20
"""The usual number of steps before any is known."""


@dataclass(frozen=True, slots=True)
class StepPlan:
    """What the aggregator knows of its workers' training steps, without their word.

    Attributes:
        batch_size: examples in a step.
        epochs: epochs in a round.
        local_steps: the steps of every worker; 0 if they follow from its examples.
        sizes: the number of examples of each partition. Empty if only the workers know it.
    """

    batch_size: int = 1
    epochs: int = 1
    local_steps: int = 0
    sizes: Sequence[int] = ()

    def count_steps(self, reported: Mapping[str, Any], partition: int | None) -> int:
        """The steps that a worker has reported, but no more than its examples need. A relay has no `partition`."""
        examples = int(reported[metrics.NUM_EXAMPLES])
        if partition is not None and partition < len(self.sizes):
            examples = min(examples, self.sizes[partition])
        most = self.local_steps or -(-examples // self.batch_size) * self.epochs
        steps = reported.get(metrics.STEPS)
        return max(1, min(steps, most) if isinstance(steps, int) else most)


class NormScreen:
    """Refuses updates that lie too far from the global model for their number of steps.

    Attributes:
        typical_distance: the largest median distance of a round's updates so far. 0 before the first round.
        typical_steps: the smallest median number of steps of a round's updates so far. 0 before the first round.
        inherited_distance: `typical_distance` of the run that trained the first model. Updates of a trained model are
            small until the data change, so they alone would set a limit that honest workers exceed.
        left_out: the frozen tensors that models and updates lack. They count in the model's norm.
    """

    def __init__(self) -> None:
        self.typical_distance = self.inherited_distance = self.typical_steps = 0.0
        self.left_out: Model = {}

    def check_distance(self, model: Model, update: Model, steps: int = 1) -> float:
        """Compute the distance of an update from the global model, and check it.

        Args:
            model: the global model from which the worker started.
            update: the worker's model.
            steps: its number of steps, see `StepPlan`.

        Raises:
            UpdateError: if the distance is above the limit, or the update has NaN or infinite values.
        """
        checked = distance = _compute_distance(model, update)
        if not math.isfinite(distance):
            raise UpdateError("the update contains NaN or infinity")
        usual_distance = self.typical_distance
        usual_steps = self.typical_steps or 1
        if not usual_distance:
            usual_distance = _compute_distance({**model, **self.left_out}, {})
            usual_steps = _FIRST_ROUND_STEPS
            if any(map(is_statistic, model)):  # they jump to the scale of the data, which the model does not show
                checked = _compute_distance({n: array for n, array in model.items() if not is_statistic(n)}, update)
        limit = LIMIT_FACTOR * usual_distance * min(max(1.0, steps / usual_steps), MAX_ALLOWANCE)
        if limit and checked > limit:
            raise UpdateError(
                f"the update differs from the global model by {checked:.3g}, more than the limit of {limit:.3g}: "
                "lower the learning rate, and check the scale of this worker's data"
            )
        return distance

    def record_distances(self, distances: Sequence[float], steps: Sequence[int] = (1,)) -> None:
        """Record the distances of a round's aggregated updates, and their numbers of steps."""
        if distances:
            self.typical_distance = max(self.typical_distance, self.inherited_distance, statistics.median(distances))
            self.typical_steps = min(self.typical_steps or math.inf, float(statistics.median(steps)))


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
    flat = first.reshape(-1)
    other = second.reshape(-1)
    total = 0.0
    with np.errstate(all="ignore"):
        for piece in pieces(flat.size, _BLOCK_ELEMENTS):  # float64 copies of all values would need much memory
            delta = flat[piece].astype(np.float64) - other[piece]
            total += float(np.square(delta, out=delta).sum())
    return total
