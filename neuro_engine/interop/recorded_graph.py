"""What a recorded run knows: the layers and operations, and which output at which time steps each tensor holds."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any

from torch import Tensor, nn

from neuro_engine.layers import Operation, OverTime
from neuro_engine.layers.graph import Reduction

_LINEAR = ("Linear", "Conv2d", "AvgPool2d", "GlobalAvgPool2d", "Flatten", "Unflatten", "VotingLayer", "Identity")
"""Layers that give the same result before and after a mean over time."""


class TimeLayout(Enum):
    """Which time steps of a layer's output a tensor holds."""

    WHOLE = auto()
    """As the network's input: all time steps, or one that stands for all."""
    STEP = auto()
    """One time step (B, ...)."""
    ALL = auto()
    """All time steps (T, B, ...)."""
    FOLDED = auto()
    """All time steps (T B, ...)."""
    SUM = auto()
    """The sum of the first time steps (B, ...)."""
    MEAN = auto()
    """The mean of the first time steps (B, ...)."""
    REDUCED = auto()
    """What a layer computed from all time steps (B, ...)."""
    MOVED = auto()
    """All time steps, on another axis than the first."""
    CONSTANT = auto()
    """None: a parameter or a buffer."""


@dataclass(frozen=True, slots=True)
class TensorOrigin:
    """What a tensor holds.

    Attributes:
        node: the layer whose output it is; "" is the network's input.
        time: the time steps.
        steps: how many time steps; for `Time.STEP` the number of the step, from 0.
        axis: the axis of the time steps, for `Time.MOVED`. For `Time.FOLDED`, where they were.
    """

    node: str
    time: TimeLayout
    steps: int = 0
    axis: int = 0

    @property
    def leading(self) -> int:
        """Number of axes before the features. `Time.WHOLE` may have one more."""
        return 2 if self.time in (TimeLayout.ALL, TimeLayout.MOVED) and self.axis < 2 else 1


@dataclass(frozen=True, slots=True)
class Node:
    """A layer or an operation.

    Attributes:
        part: the module; for an operation its name.
        inputs: the nodes whose outputs it takes.
        repeats: whether it ran several times, as in a loop over time.
        time: the time steps that a layer got in its first call.
    """

    part: nn.Module | str
    inputs: tuple[str, ...]
    repeats: bool = False
    time: TimeLayout = TimeLayout.WHOLE


Rule = Callable[..., TensorOrigin | Sequence[TensorOrigin] | None]
"""Takes the values, the result and the arguments of a torch function. Returns what the result holds; None if it does
not depend on the values of the arguments."""


class RecordedGraph:
    """The nodes of a run, and the values of its tensors.

    Attributes:
        nodes: layers and operations by name, in the order in which they first ran.
        steps: number of time steps that the network ran.
        time_axes: the axis of the time steps, for the inputs that have one.
        input_time_axis: which of the input's first two axes has the time steps, if these are folded to one.
    """

    input_time_axis = 0

    def __init__(self, network: nn.Module) -> None:
        self.nodes: dict[str, Node] = {}
        self.steps = 1
        self.time_axes: dict[str, int] = {}
        self._values: dict[
            int, tuple[Tensor, TensorOrigin | str, int]
        ] = {}  # with the tensor, so that its id stays its own
        self._first_axes: dict[str, int] = {}  # the first axis that an operation on Time.WHOLE took for features
        self._owned = {_storage_address(x): name for name, x in (*network.named_parameters(), *network.named_buffers())}
        self.made: dict[object, nn.Module] = {}
        """The modules for the network's own tensors, so that each is made once."""

    def note(self, x: Tensor, value: TensorOrigin | str) -> None:
        """Store what a tensor holds, or why it cannot be converted."""
        self._values[id(x)] = x, value, x._version
        if isinstance(value, TensorOrigin) and value.time is not TimeLayout.WHOLE:
            self.steps = max(self.steps, value.steps + (value.time is TimeLayout.STEP))

    def knows(self, x: Any) -> bool:
        """Whether something is a tensor that depends on the network's input, or contains one."""
        if isinstance(x, tuple | list):
            return any(map(self.knows, x))
        return isinstance(x, Tensor) and id(x) in self._values

    def value(self, x: Tensor) -> TensorOrigin:
        """What a tensor holds.

        Raises:
            ValueError: if it cannot be converted.
        """
        if id(x) not in self._values:
            raise ValueError(
                "a tensor that no layer computed, such as noise or a function of parameters: use a parameter as it is"
            )
        value = self._lookup(x)
        if isinstance(value, str):
            raise ValueError(value)
        return value

    def _lookup(self, x: Tensor) -> TensorOrigin | str:
        _, value, version = self._values[id(x)]
        return (
            value
            if x._version == version
            else "cannot convert a tensor that was changed in place through a view; compute a new tensor instead"
        )

    def parameter_name(self, x: Any) -> str:
        """The name of the parameter or buffer that a tensor is, or is a view of; "" for anything else."""
        return self._owned.get(_storage_address(x), "").replace(".", "_") if isinstance(x, Tensor) and x.numel() else ""

    def node(
        self, name: str, part: nn.Module | str, inputs: tuple[str, ...], time: TimeLayout = TimeLayout.WHOLE
    ) -> str:
        """Store a layer or an operation, if it is new. Returns its name, with a number if it is used several times."""
        key, use_count = name, 1
        while key in self.nodes:
            if self.nodes[key].inputs == inputs and _is_same_part(self.nodes[key].part, part):
                if not self.nodes[key].repeats:
                    self.nodes[key] = replace(self.nodes[key], repeats=True)
                return key
            use_count += 1
            key = f"{name}_{use_count}"
        self.nodes[key] = Node(part, inputs, time=time)
        return key

    def layer(self, name: str, part: nn.Module, value: TensorOrigin) -> TensorOrigin:
        """Store a layer that runs on a value. Returns what its result holds."""
        biased = value.time is TimeLayout.SUM and getattr(part, "bias", None) is not None
        if type(part).__name__ not in _LINEAR or biased or value.time is TimeLayout.MOVED:
            value = self.resolve_time(value)
        return replace(value, node=self.node(name, part, (value.node,), value.time))

    def operation(self, value: TensorOrigin, method: str, *arguments: object) -> TensorOrigin:
        """Store a method of tensors that runs on a value. Returns what its result holds."""
        return self.layer(method, Operation(method, *arguments), value)

    def resolve_time(self, value: TensorOrigin) -> TensorOrigin:
        """A value that any layer can take. A sum or mean over time is computed here, not at the network's end.

        Raises:
            ValueError: if the time steps are behind an axis of the features.
        """
        if value.time is TimeLayout.MOVED and value.axis > 1:
            raise ValueError(
                f"expected the time steps on the first axis, got them on axis {value.axis}: move them there"
            )
        if value.time in (TimeLayout.SUM, TimeLayout.MEAN):
            return self.reduce_time(value, "sum" if value.time is TimeLayout.SUM else "mean")
        return value

    def reduce_time(self, value: TensorOrigin, how: Reduction) -> TensorOrigin:
        """Store a reduction over time. The layers after it run one time step."""
        node = self.node(f"{how}_over_time", OverTime(how), (value.node,))
        return self.operation(TensorOrigin(node, TimeLayout.REDUCED, value.steps), "unsqueeze", 0)

    def axis(self, value: TensorOrigin, dim: int, dims: int) -> int:
        """An axis of the features, counted from the end, where it is the same with and without an axis for time.

        Raises:
            ValueError: if it is the axis of time or batch.
        """
        if dim % dims < value.leading:
            raise ValueError(
                "only feature axes are supported, not the axis of time or batch: use an axis of the features"
            )
        if value.time is TimeLayout.WHOLE:
            for start in self._inputs(value):
                self._first_axes[start] = min(dim % dims, self._first_axes.get(start, dims))
                self._check_axes(start)
        return dim % dims - dims

    def note_time_axis(self, value: TensorOrigin, axis: int) -> None:
        """Note which axis has the time steps in the inputs that a value comes from."""
        if value.time is TimeLayout.WHOLE:
            for name in self._inputs(value):
                self.time_axes[name] = axis
                self._check_axes(name)

    def _inputs(self, value: TensorOrigin) -> Sequence[str]:
        return [name for name in find_ancestors(value.node, self.nodes) if self.nodes[name].part == "input"] or [""]

    def _check_axes(self, name: str) -> None:
        if (
            name in self.time_axes
            and name in self._first_axes
            and self._first_axes[name] <= max(1, self.time_axes[name])
        ):
            raise ValueError("an operation on the input mixes its time steps or samples: apply it before the network")


def _storage_address(x: Tensor) -> int:
    return x.untyped_storage().data_ptr()


def _is_same_part(a: nn.Module | str, b: nn.Module | str) -> bool:
    return a is b or (repr(a) == repr(b) and (isinstance(a, str) or not a.state_dict()))


def find_ancestors(output: str, nodes: dict[str, Node]) -> list[str]:
    """The nodes that an output depends on, in the order in which they ran."""
    needed, waiting = set(), [output]
    while waiting:
        name = waiting.pop()
        if name and name not in needed:
            needed.add(name)
            waiting += nodes[name].inputs
    return [name for name in nodes if name in needed]
