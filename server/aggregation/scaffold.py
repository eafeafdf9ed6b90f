"""The aggregator's part of SCAFFOLD (Karimireddy et al. 2020), which corrects the drift between workers.

Model x, global control c, and a worker's control c_i are arrays with the same names. A worker starts with c_i = 0 and

    trains from x to y, and adds c - c_i to each gradient
    then computes c_i', the mean of its gradients, see `worker.training.gradient_correction`
    returns y and the change c_i' - c_i, and keeps c_i'.

The aggregator averages the models, and adds (sum of changes) / (number of all workers) to c. The number includes
workers that were not selected. The rule keeps c between rounds, and sends it to the workers with the model.

A worker that takes over another's partition begins with c_i = 0, so c is then wrong by that worker's share.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from neurofed.errors import UpdateError
from neurofed.transport.tensors import select_float_tensors
from server.aggregation.base import NOTHING, Array, Memory, Model, Rule, Update, require_fit, require_same
from server.aggregation.exact import ExactSum, Float64Array


@dataclass(slots=True)
class ScaffoldState:
    """State of a round: sums of models and of changes of controls, and the global control, which `finish` updates."""

    models: ExactSum
    changes: ExactSum
    workers: int
    control: dict[str, Array]


def _init(model: Model, workers: int, memory: Memory = NOTHING) -> ScaffoldState:
    control = {
        name: np.array(memory.get(name, np.zeros_like(array))) for name, array in select_float_tensors(model).items()
    }
    return ScaffoldState(ExactSum(model), ExactSum(control), workers, control)


def _add(state: ScaffoldState, update: Update) -> ScaffoldState:
    require_fit(update, state.models.model, state.workers)
    if state.changes.weight >= state.workers:
        raise UpdateError(f"more updates than the round's {state.workers} workers")
    try:
        require_same(update.extra, state.control)
        state.changes.add(update.extra, 1)
    except UpdateError as error:
        raise UpdateError(f"change of the worker's control: {error}") from None
    try:
        state.models.add(update.model, update.examples)
    except UpdateError:
        state.changes.take_back(update.extra, 1)
        raise
    return state


def _finish(state: ScaffoldState) -> Model:
    share, control = state.changes.weight / max(1, state.workers), state.control

    def step(name: str, piece: slice, mean: Float64Array) -> Float64Array:
        return control[name].reshape(-1)[piece].astype(np.float64) + share * mean

    model = state.models.settle()
    state.control = state.changes.settle(step)
    return model


def _memory(state: ScaffoldState) -> Memory:
    return state.control


SCAFFOLD: Rule[ScaffoldState] = Rule("scaffold", _init, _add, _finish, _memory, sends_memory=True)
