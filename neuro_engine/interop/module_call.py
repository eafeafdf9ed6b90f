"""Calls any torch module on a batch, and finds out in which layout the module takes it."""

from __future__ import annotations

import copy
import math
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any, Literal, TypeAlias, TypeVar, get_args

import torch
from torch import Tensor, nn

from neuro_engine.engines.storage import widen
from neuro_engine.interop.recorder import takes_all_steps
from neuro_engine.layers import EngineLayer
from neuro_engine.uncounted import is_library_neuron

InputLayout: TypeAlias = Literal["time-first", "batch-first", "step"]
"""What a forward method takes: all time steps (T, B, ...), a batch as a DataLoader makes it (B, ...), or one time step
(B, ...) in each call."""
OutputSelector: TypeAlias = Callable[[Any], Any]
M = TypeVar("M", bound=nn.Module)

_PROBE_SIZES = (7, 11, 13, 17, 19)
"""Sizes of a batch that can be told from the other axes."""
_PROBE_GAINS = (1.0, 10.0, 100.0)
"""Factors on the input. An untrained network may fire only with the larger ones."""


class ModuleCall(nn.Module):
    """Runs a module's own forward method from state 0, and returns one tensor.

    It takes (T, B, ...). A module of the layout `batch-first` handles time itself: its input is (1, B, ...).

    Args:
        module: the module. It is used, not copied.
        layout: what its forward method takes.
        output: chooses the output from what the forward method returns; None takes the first.
    """

    def __init__(self, module: nn.Module, layout: InputLayout, output: OutputSelector | None = None) -> None:
        super().__init__()
        self.module, self.layout, self.output = module, layout, output
        self._has_engine_layers = any(isinstance(part, EngineLayer) for part in module.modules())

    def forward(self, x: Tensor) -> Tensor:
        """The module's output. For the layout `step`, those of all calls (T, B, ...)."""
        reset_neurons(self.module)
        if not (self._has_engine_layers and x.stride(0) == 0):  # the engines compute a constant input once
            x = x.clone(memory_format=torch.contiguous_format)  # the module may change it, or take views of it
        if self.layout == "step":
            return widen(torch.stack([self.select(self.module(x[step])) for step in range(len(x))]))
        return widen(self.select(self.module(x[0] if self.layout == "batch-first" else x)))

    def select(self, result: Any) -> Tensor:
        """The output among what the forward method returns. A list of tensors of one shape has the time steps.

        Raises:
            ValueError: if there is no tensor.
        """
        result = result if self.output is None else self.output(result)
        while isinstance(result, tuple | list | Mapping) and result:
            if isinstance(result, list) and len({getattr(x, "shape", id(x)) for x in result}) == 1 < len(result):
                return torch.stack(result)
            result = next(iter(result.values() if isinstance(result, Mapping) else result))
        if not isinstance(result, Tensor):
            raise ValueError(f"expected a tensor from the forward method, got {type(result).__name__}")
        return result


def arrange_batch(examples: Tensor, layout: InputLayout) -> Tensor:
    """The input of a `ModuleCall` for examples (B, ...). In the other layouts than `batch-first`, axis 1 is time."""
    return examples[None] if layout == "batch-first" else examples.transpose(0, 1)


def reset_neurons(module: nn.Module) -> None:
    """Set the state of all neurons to 0, as snnTorch's `utils.reset` and SpikingJelly's `reset_net` do."""
    for part in module.modules():
        for name in ("reset_mem", "reset"):
            if callable(getattr(type(part), name, None)):
                getattr(part, name)()


def copy_module(module: M) -> M:
    """A deep copy, also of a module whose neurons still hold the results of a training step."""
    held = [x for part in module.modules() for x in (*part.buffers(recurse=False), *vars(part).values())]
    held += [x for group in held if isinstance(group, dict) for x in group.values()]
    held += [x for group in held if isinstance(group, list | tuple) for x in group]
    return copy.deepcopy(module, {id(x): x.detach().clone() for x in held if isinstance(x, Tensor) and not x.is_leaf})


def fill_probe(examples: Tensor) -> Tensor:
    """Some of the examples (B, ...), or repetitions of them, as a batch whose axis has a size of its own."""
    size = next((size for size in _PROBE_SIZES if math.prod(examples.shape[1:]) % size), _PROBE_SIZES[-1])
    return examples[torch.arange(size) % len(examples)]


def find_batch_axis(output: Tensor, size: int) -> int:
    """The axis of the examples in an output (T, B, ...) or (B, ...).

    Raises:
        ValueError: if the output has another shape.
    """
    for axis in (1, 0) if output.dim() > 2 else range(min(1, output.dim())):
        if output.shape[axis] == size:
            return axis
    raise ValueError(f"expected an output (B, outputs) or (T, B, outputs) with B={size}, got {tuple(output.shape)}")


@torch.no_grad()
def find_layout(
    module: nn.Module, probe: Tensor, output: OutputSelector | None, given: InputLayout | None = None
) -> InputLayout:
    """Try the layouts on a copy of a module.

    Args:
        module: the module.
        probe: the result of `fill_probe`.
        output: as for `ModuleCall`.
        given: the only layout to try. With None, examples need more than one time step for the layouts with time.

    Raises:
        ValueError: unless exactly one layout fits.
    """
    layouts: tuple[InputLayout, ...] = get_args(InputLayout)
    if given and given not in layouts:
        raise ValueError(f"layout: expected one of {', '.join(layouts)}, got {given!r}")
    has_time = probe.dim() > 2 and probe.shape[1] > 1
    scratch, fitting, failures = copy_module(module).eval(), [], []
    for layout in (given,) if given else layouts if has_time else ("batch-first",):
        call = ModuleCall(scratch, layout, output)
        try:
            find_batch_axis(_run_checked(call, probe, check_neurons=not given), len(probe))
        except Exception as error:  # the user's code may raise anything
            failures.append(f"\n  {layout}: {error if isinstance(error, ValueError) else repr(error)}")
        else:
            fitting.append(call)
    if not fitting:
        raise ValueError(
            f"{type(module).__name__} does not run on examples of the shape {tuple(probe.shape[1:])} in a batch of "
            f"{len(probe)}. Axis 0 of an example is its time; to repeat examples without time, pass steps=N."
            + "".join(failures)
        )
    if len(fitting) > 1:
        fitting = [call for call in fitting if _keeps_examples_apart(call, probe)] or fitting
    if len(fitting) > 1:
        choices = " or ".join(f"layout={call.layout!r}" for call in fitting)
        raise ValueError(f"cannot tell in which layout {type(module).__name__} takes its input: pass {choices}")
    return fitting[0].layout


def _run_checked(call: ModuleCall, probe: Tensor, *, check_neurons: bool) -> Tensor:
    """The output for examples. Raises a ValueError if known neurons take time steps for examples, or the reverse."""
    calls: Counter[nn.Module] = Counter()

    def check(neurons: nn.Module, inputs: tuple[Any, ...]) -> None:
        all_steps = isinstance(neurons, EngineLayer) or takes_all_steps(neurons)
        calls[neurons] += 2 if all_steps else 1
        if (
            inputs
            and isinstance(x := inputs[0], Tensor)
            and (x.dim() < 2 + all_steps or x.shape[all_steps] % len(probe))
        ):
            expected = "(T, B, ...)" if all_steps else "(B, ...)"
            raise ValueError(f"{type(neurons).__name__} takes {expected} with B={len(probe)}, got {tuple(x.shape)}")

    known = [part for part in call.modules() if isinstance(part, EngineLayer) or is_library_neuron(part)]
    hooks = [part.register_forward_pre_hook(check) for part in known if check_neurons]
    try:
        result: Tensor = call(arrange_batch(probe, call.layout))
    finally:
        for hook in hooks:
            hook.remove()
    if calls and max(calls.values()) == 1:
        raise ValueError("its neurons would run only one time step")
    return result


def _keeps_examples_apart(call: ModuleCall, probe: Tensor) -> bool:
    """Whether the output for an example is the same at another place in the batch."""
    for gain in _PROBE_GAINS:
        outputs = []
        for examples in (probe, probe.flip(0)):
            result = call(arrange_batch(examples * gain, call.layout))
            outputs.append(result.movedim(find_batch_axis(result, len(probe)), 0))
        if not are_mostly_equal(outputs[0], outputs[1].flip(0)):
            return False
    return True


def are_mostly_equal(a: Tensor, b: Tensor) -> bool:
    """Whether two outputs (B, ...) are equal for most examples. In a few, rounding may have changed a spike."""
    if a.shape != b.shape:
        return False
    equal = torch.isclose(a, b.to(a), rtol=1e-4, atol=1e-4).reshape(len(a), -1).all(1)
    return int(equal.sum()) >= 0.7 * len(equal)
