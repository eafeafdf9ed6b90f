"""The interface of aggregation rules: pure functions on the state of a round.

    state = rule.init(model, workers, memory)   global model, largest number of updates, state of earlier rounds
    state = rule.add(state, update)             once per update, in any order, when it arrives
    model = rule.finish(state)                  the new global model; after that, only `memory` can use the state
    memory = rule.memory(state)                 state for the next round, also saved in the checkpoint

A rule keeps at most one update in memory. The result does not depend on the order of `add`, bit for bit.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Generic, Protocol, TypeVar

import numpy.typing as npt

from neuro_engine.layer_names import format_tensor_name
from neurofed.errors import UpdateError
from neurofed.transport import tensors
from neurofed.transport.tensors import select_float_tensors, value_limit

Array = npt.NDArray[Any]

Model = Mapping[str, Array]
"""Parameters by name."""

Memory = Mapping[str, Array]
"""State of a rule between rounds: arrays by name. Empty before the first round, and for most rules."""

NOTHING: Memory = {}

MAX_ABS = tensors.MAX_ABS
MAX_EXAMPLES = (1 << 31) - 1
"""Most examples in a round."""
_MAX_UPDATE_EXAMPLES = 1 << 22
"""Most examples of an update. A sum adds up to a 32nd of it at once, so a false claim cannot cause much work."""
_BLOCK = 1 << 16

State = TypeVar("State")
State_co = TypeVar("State_co", covariant=True)


@dataclass(frozen=True, slots=True)
class Update:
    """The update of a worker.

    Attributes:
        model: its model.
        examples: the number of examples it was trained on.
        extra: more arrays for a rule with `sends_memory`, with the names of the memory.
        worker: the worker's name.
        round_number: the round in which it is aggregated.
        metrics: the numbers that the worker has reported with it, such as `steps`. They are not checked.
    """

    model: Model
    examples: int
    extra: Model = field(default_factory=dict)
    worker: str = ""
    round_number: int = 0
    metrics: Mapping[str, Any] = field(default_factory=dict)


class Init(Protocol[State_co]):
    """Creates the state of a round."""

    def __call__(self, model: Model, workers: int, memory: Memory = NOTHING, /) -> State_co:
        """Start a round with the global model, for at most `workers` updates."""


def _remember_nothing(_state: object) -> Memory:
    return NOTHING


def _need_one(_workers: int) -> int:
    return 1


def _its_model(update: Update, _base: Model) -> Model:
    return update.model


def _report_nothing(_state: object) -> Mapping[str, float]:
    return {}


@dataclass(frozen=True, slots=True)
class Rule(Generic[State]):
    """An aggregation rule as a value.

    Attributes:
        name: its name on the command line.
        init: creates the state of a round. Raises `ConfigError` if the rule needs more updates.
        add: adds an update, and can change the state in place. Raises `UpdateError` if the update is not valid; then
            the state does not change. This depends only on the update.
        finish: returns the new model. Raises `UpdateError` without updates, `NotEnoughWorkersError` with too few.
        memory: returns the state for the next round's `init`. Called after `finish`.
        sends_memory: whether workers get the memory with the model, and return `extra` with the same names.
        client: settings for the workers in each task, such as `proximal-mu`.
        numbers: returns the rule's metrics of a round, named as in `neurofed.metrics`. Called after `finish`.
        bounded: whether the rule limits the influence of each update, so that none is refused for its norm.
        seen: returns the model of an update, to compare its distance from the global model with the others.
        min_updates: returns how many updates the rule needs in a round with a given number of workers.
    """

    name: str
    init: Init[State]
    add: Callable[[State, Update], State]
    finish: Callable[[State], Model]
    memory: Callable[[State], Memory] = _remember_nothing
    sends_memory: bool = False
    client: Mapping[str, float] = field(default_factory=dict)
    numbers: Callable[[State], Mapping[str, float]] = _report_nothing
    bounded: bool = False
    seen: Callable[[Update, Model], Model] = _its_model
    min_updates: Callable[[int], int] = _need_one


def pieces(size: int, step: int = _BLOCK) -> Iterator[slice]:
    """Split an array of `size` elements into pieces that fit into the processor's cache."""
    for start in range(0, size, step):
        yield slice(start, min(start + step, size))


def most_examples(workers: int) -> int:
    """Most examples that each of `workers` updates can claim: its share of the limit of a round."""
    return min(_MAX_UPDATE_EXAMPLES, MAX_EXAMPLES // max(1, workers))


def require_fit(update: Update, model: Model, workers: int) -> None:
    """Check the number of examples of an update, and the names, types and shapes of its tensors.

    Args:
        update: from a worker.
        model: the global model.
        workers: largest number of updates.

    Raises:
        UpdateError: for the first difference.
    """
    most = most_examples(workers)
    if not 1 <= update.examples <= most:
        raise UpdateError(f"expected 1 to {most} examples, got {update.examples}")
    require_same(update.model, model)


def require_same(arrays: Model, expected: Model) -> None:
    """Check the names of all tensors, and the types and shapes of those that are averaged.

    Raises:
        UpdateError: for the first difference.
    """
    if arrays.keys() != expected.keys():
        raise UpdateError(f"expected the tensors {sorted(expected)}, got {sorted(arrays)}")
    for name, like in select_float_tensors(expected).items():
        got = arrays[name]
        if (got.shape, got.dtype) != (like.shape, like.dtype):
            raise UpdateError(
                f"tensor {format_tensor_name(name)!r}: expected {like.dtype} of shape {like.shape}, got "
                f"{got.dtype} of {got.shape}"
            )


def require_bounded(name: str, largest: float, start: Array | None = None) -> None:
    """Check the largest magnitude of a tensor. `start` is the tensor in the global model.

    Raises:
        UpdateError: if it is NaN, infinite, or above its `value_limit`.
    """
    if not math.isfinite(largest):
        raise UpdateError(f"tensor {format_tensor_name(name)!r}: expected finite values, got NaN or infinity")
    if largest > MAX_ABS and largest > (limit := value_limit(name, start)):
        raise UpdateError(
            f"tensor {format_tensor_name(name)!r}: expected values of at most {limit:g}, got {largest:g}: lower "
            "the learning rate, or scale the data down"
        )
