"""Lets a function stand in for the forward methods of a module's parts, for a while.

Hooks would not do: they miss `module.forward(x)`, a copy of the module keeps them, and with them NeuroFed's own layers
take a slower path.
"""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, TypeAlias

from torch import nn

from neuro_engine.built_in import is_engine_module
from neuro_engine.interop.module_call import ModuleCall
from neuro_engine.layers import Chain, EngineLayer
from neuro_engine.meter.listing import list_children, list_modules
from neuro_engine.meter.neurons import NeuronLayer, is_neuron_layer

_MOVING = (nn.Identity, nn.Dropout)


class Role(Enum):
    """How the meter treats a module."""

    WATCHED = auto()
    """Its torch functions are looked at."""
    NEURONS = auto()
    """A library's neurons. Its output is counted, and its products."""
    OURS = auto()
    """A layer or container of NeuroFed, which counts itself."""


@dataclass(frozen=True, slots=True, eq=False)
class Part:
    """A module within the metered one. `neurons` describes it in the role `NEURONS`."""

    name: str
    module: nn.Module
    role: Role
    neurons: NeuronLayer | None = None

    @property
    def title(self) -> str:
        """Its name in a message."""
        return self.name or f"{type(self.module).__name__}.forward"


CallHandler: TypeAlias = Callable[[Part, Callable[..., Any], tuple[Any, ...], dict[str, Any]], Any]
"""Gets a part, its forward method and the arguments. Returns the method's result."""


def shorten_name(module: nn.Module, name: str) -> str:
    """The name of a module's part or parameter as its author knows it, without the containers of NeuroFed and torch."""
    steps = []
    for step in filter(None, name.split(".")):
        child = module._modules[step] if step in module._modules else None  # noqa: SIM401 (TorchScript has no `get`)
        is_wrapper = isinstance(module, ModuleCall) or isinstance(child, ModuleCall) or step == "_orig_mod"
        if not (is_wrapper or (step == "layers" and isinstance(child, Chain))):
            steps.append(step)
        module = module if child is None else child
    return ".".join(steps)


def is_ours(module: nn.Module) -> bool:
    """Whether a module counts itself: a layer of NeuroFed, or a container with only such layers."""
    if isinstance(module, EngineLayer):
        return True
    is_our_class = is_engine_module(module) and not getattr(module, "calls_users_code", False)
    return is_our_class and all(is_ours(child) or type(child) in _MOVING for child in module.children())


def list_parts(module: nn.Module) -> list[Part]:
    """The parts whose calls matter. The inner ones of NeuroFed's layers and of a library's neurons do not."""
    parts: dict[nn.Module, Part] = {}

    def visit(path: str, part: nn.Module) -> None:
        name = shorten_name(module, path)
        if is_ours(part):
            parts.setdefault(part, Part(name, part, Role.OURS))
        elif is_neuron_layer(part):
            parts.setdefault(part, Part(name, part, Role.NEURONS, NeuronLayer.of(part)))
        elif part not in parts:
            parts[part] = Part(name, part, Role.WATCHED)
            for key, child in list_children(part).items():
                visit(f"{path}.{key}", child)

    visit("", module)
    # The network may hold them too, as it does with a surrogate that all its neurons share
    within_neurons = {
        x for part in parts.values() if part.neurons for x in list(list_modules(part.module).values())[1:]
    }
    return [part for part in parts.values() if part.role is not Role.WATCHED or part.module not in within_neurons]


class _StandIn:
    """A part's forward method. A copy or a pickle of the module gets the original one."""

    def __init__(self, part: Part, handle: CallHandler) -> None:
        self._part, self._handle = part, handle
        self.running_calls = 0
        self.__wrapped__ = part.module.forward  # for inspect.signature

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        if kwargs and self._part.role is Role.OURS:  # the handler looks for the input in the first place
            bound = inspect.signature(self.__wrapped__).bind(*args, **kwargs)
            args, kwargs = bound.args, bound.kwargs
        self.running_calls += 1
        try:
            return self._handle(self._part, self.__wrapped__, args, kwargs)
        finally:
            self.running_calls -= 1

    def __getattr__(self, name: str) -> Any:
        return getattr(self.__wrapped__, name)

    def __deepcopy__(self, memo: dict[int, Any]) -> Any:
        return copy.deepcopy(self.__wrapped__, memo)

    def __reduce__(self) -> Any:
        return self.__wrapped__.__reduce__()


def has_idle_stand_in(module: nn.Module) -> bool:
    """Whether a function stands in for the module's forward method, and is not running."""
    forward = vars(module).get("forward")
    return isinstance(forward, _StandIn) and not forward.running_calls


@contextmanager
def intercept_calls(parts: list[Part], handle: CallHandler) -> Iterator[None]:
    """Context manager: `handle` gets each call of the parts. Afterwards they are as before."""
    before = [(vars(part.module), vars(part.module).get("forward")) for part in parts]
    try:
        for part in parts:
            vars(part.module)["forward"] = _StandIn(part, handle)
        yield
    finally:
        for attributes, forward in before:
            if forward is None:
                attributes.pop("forward", None)
            else:
                attributes["forward"] = forward
