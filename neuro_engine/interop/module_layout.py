"""Finds out by trial in which layout a module takes its input."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, TypeAlias, get_args

import torch
from torch import Tensor, nn

from neuro_engine.interop.arguments import Arguments, Inputs, to_arguments
from neuro_engine.interop.module_call import InputLayout, ModuleCall, arrange_batch, find_batch_axis
from neuro_engine.interop.module_copy import copy_module, find_tensors
from neuro_engine.interop.recorder import takes_all_steps
from neuro_engine.layers import EngineLayer
from neuro_engine.meter.neurons import is_time_first
from neuro_engine.uncounted import is_library_neuron

DrawBatch: TypeAlias = Callable[[Sequence[int]], Inputs]
"""Returns a batch of the examples with these numbers. Examples repeat, so any number is valid."""

_PROBE_SIZES = (7, 11, 13, 17, 19)
"""Sizes of a batch that can be told from the other axes."""
_PROBE_GAINS = (1.0, 10.0, 100.0)
"""Factors on the input. An untrained network may fire only with the larger ones."""
_LAYOUT_ADVICE = " If you know what its forward method takes, pass layout='time-first', 'batch-first' or 'step'."


def choose_probe_size(draw: DrawBatch) -> int:
    """A batch size that no other axis of the examples has."""
    for size in _PROBE_SIZES:
        if math.prod(_describe_example(draw(range(size)))) % size:
            break
    return size


def _describe_example(batch: Inputs) -> tuple[int, ...]:
    """The shape of the first tensor of an example."""
    return next((tuple(x.shape[1:]) for x in find_tensors(to_arguments(batch).values)), ())


@torch.no_grad()
def find_layout(call: ModuleCall, draw: DrawBatch, size: int, given: InputLayout | None = None) -> InputLayout:
    """Try the layouts on a copy of a module.

    Args:
        call: the module, in any layout.
        draw: makes batches.
        size: the batch size to try.
        given: the only layout to try. With None, examples need more than one time step for the layouts with time.

    Raises:
        ValueError: unless exactly one layout fits.
    """
    layouts: tuple[InputLayout, ...] = get_args(InputLayout)
    if given and given not in layouts:
        raise ValueError(f"layout: expected one of {', '.join(layouts)}, got {given!r}")
    probe, name = draw(range(size)), type(call.module).__name__
    shape = _describe_example(probe)
    has_time = len(shape) > 1 and shape[0] > 1
    fitting, failures = [], []
    if given:
        layouts = (given,)
    elif shape[:1] == (1,) and any(map(_takes_all_steps, call.modules())):  # one step, as integer neurons often have
        layouts = ("batch-first", "time-first")
    elif not has_time:
        layouts = ("batch-first",)
    for layout in layouts:
        scratch = copy_module(call).eval()
        scratch.layout = layout
        try:
            find_batch_axis(_run_checked(scratch, probe, size, check_neurons=not given), size)
        except Exception as error:  # the user's code may raise anything
            failures.append(f"\n  {layout}: {error if isinstance(error, ValueError) else repr(error)}")
        else:
            fitting.append(scratch)
            if not has_time:
                break
    if not fitting:
        raise ValueError(
            f"{name} does not run on examples of the shape {shape} in a batch of {size}. Axis 0 of an example is its "
            "time; to repeat examples without time, pass steps=N. If the module has a fixed batch size, pass it as "
            f"batch_size=.{'' if given else _LAYOUT_ADVICE}" + "".join(failures)
        )
    backwards = torch.arange(size).flip(0)
    for order in (backwards, backwards // 2):  # the second also changes which examples are together
        if len(fitting) > 1:
            fitting = [scratch for scratch in fitting if _keeps_examples_apart(scratch, probe, order)] or fitting
    if len(fitting) > 1:
        choices = " or ".join(f"layout={scratch.layout!r}" for scratch in fitting)
        raise AmbiguousLayoutError(f"cannot tell in which layout {name} takes its input: pass {choices}")
    return fitting[0].layout


class AmbiguousLayoutError(ValueError):
    """A module runs in several layouts."""


def _takes_all_steps(module: nn.Module) -> bool:
    return isinstance(module, EngineLayer) or takes_all_steps(module) or is_time_first(module)


def _run_checked(call: ModuleCall, probe: Inputs, size: int, *, check_neurons: bool) -> Tensor:
    """The output for examples. Raises a ValueError if known neurons take time steps for examples, or the reverse."""
    calls: Counter[nn.Module] = Counter()

    def check(neurons: nn.Module, inputs: tuple[Any, ...]) -> None:
        all_steps = _takes_all_steps(neurons)
        calls[neurons] += 2 if all_steps else 1
        if inputs and isinstance(x := inputs[0], Tensor) and (x.dim() < 2 + all_steps or x.shape[all_steps] % size):
            expected = "(T, B, ...)" if all_steps else "(B, ...)"
            raise ValueError(f"{type(neurons).__name__} takes {expected} with B={size}, got {tuple(x.shape)}")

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


def _keeps_examples_apart(call: ModuleCall, probe: Inputs, order: Tensor) -> bool:
    """Whether the output for an example is the same at another place, in the batch of the examples `order`."""
    for gain in _PROBE_GAINS:
        outputs = []
        for batch in (probe, probe[order] if isinstance(probe, Tensor) else probe.take(order)):
            result = call(arrange_batch(_amplify(batch, gain), call.layout))
            outputs.append(result.movedim(find_batch_axis(result, len(order)), 0))
        if not are_mostly_equal(outputs[0][order], outputs[1]):
            return False
    return True


def _amplify(batch: Inputs, gain: float) -> Inputs:
    if isinstance(batch, Arguments):
        return batch.map(lambda x: x * gain if x is batch.first and x.is_floating_point() else x)
    return batch * gain if batch.is_floating_point() else batch


def are_mostly_equal(a: Tensor, b: Tensor) -> bool:
    """Whether two outputs (B, ...) are equal for most examples. In a few, rounding may have changed a spike."""
    if a.shape != b.shape:
        return False
    equal = torch.isclose(a, b.to(a), rtol=1e-4, atol=1e-4).reshape(len(a), -1).all(1)
    return int(equal.sum()) >= 0.7 * len(equal)
