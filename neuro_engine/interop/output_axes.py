"""Finds out whether a module's output is spikes, and on which axis it has the time steps.

The output of an untrained network does not tell: a silent one returns only zeros. So a trial adds noise to each
product. Spikes then stay whole numbers, and nothing else does. A push on one channel of the last synapse shows
which axis has the classes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from neuro_engine.interop.arguments import Inputs, to_arguments
from neuro_engine.interop.module_call import ModuleCall, arrange_batch, find_batch_axis
from neuro_engine.interop.module_copy import copy_module
from neuro_engine.layers import Current, EngineLayer
from neuro_engine.meter.nonzeros import is_whole
from neuro_engine.meter.products import READERS, SynapseCall

_NOISE = 3.0
"""Large enough that neurons fire, so that a mean of spikes has fractions."""
_PUSH = 1000.0


class OutputAxes(NamedTuple):
    """What an output with time steps holds.

    Attributes:
        time_axis: the axis of the time steps.
        is_spikes: whether neurons make it.
        is_certain: False if the axes 1 and 2 could be either way round. The time steps are then taken to be first.
    """

    time_axis: int
    is_spikes: bool
    is_certain: bool = True


class _Disturbance(TorchFunctionMode):
    """Context manager: adds noise to each product, and pushes the first channel of those with weights of one shape.

    Attributes:
        last_shape: that of the weights of the newest product.
        last_channels: its number of output channels.
    """

    def __init__(self, pushed_shape: torch.Size | None = None) -> None:
        super().__init__()
        self._pushed_shape = pushed_shape
        self.last_shape: torch.Size | None = None
        self.last_channels = 0

    def __torch_function__(self, func: Callable[..., Any], types: Any, args: Any = (), kwargs: Any = None) -> Any:
        output = func(*args, **(kwargs or {}))
        if func not in READERS or not output.is_floating_point():
            return output
        output = _add_noise(output)
        if func is torch.einsum or not output.dim():
            return output
        call = READERS[func](args, kwargs or {}, output)
        if call is not None:
            axis = -1 - len(call.wiring.out_size) if isinstance(call, SynapseCall) else -1
            if not isinstance(call, SynapseCall) and isinstance(call.left, nn.Parameter) and output.dim() > 1:
                call, axis = call.swap(), -2
            self.last_shape, self.last_channels = call[1].shape, output.shape[axis]
            if self.last_shape == self._pushed_shape:
                output.select(axis, 0).add_(_PUSH)
        return output


def _add_noise(x: Tensor) -> Tensor:
    return x + _NOISE * torch.randn_like(x)


@torch.no_grad()
def find_output_axes(call: ModuleCall, probe: Inputs) -> OutputAxes | None:
    """Try a module on some examples (B, ...). Returns None if its output has no time steps."""
    batch, noise = to_arguments(probe), _Disturbance()
    output = _run_disturbed(call, probe, noise)
    batch_axis = find_batch_axis(output, batch.examples)
    if not batch_axis and output.dim() != 3:
        return None
    is_spikes = is_whole(output)
    if batch_axis or output.shape[1] == 1:
        return OutputAxes(1 - batch_axis, is_spikes)
    changed = _run_disturbed(call, probe, _Disturbance(noise.last_shape)).ne(output).any(0)
    along_first, along_second = (float(changed.any(other).float().mean()) for other in (1, 0))
    if along_first != along_second and min(along_first, along_second) <= 0.5:
        return OutputAxes(1 if along_first > along_second else 2, is_spikes)
    _, first, second = output.shape
    if noise.last_channels in (first, second):
        return OutputAxes(1 if second == noise.last_channels else 2, is_spikes)
    has_input_steps = isinstance(batch.first, Tensor) and batch.first.shape[1:2] == (first,)
    return OutputAxes(1, is_spikes, has_input_steps)


def _run_disturbed(call: ModuleCall, probe: Inputs, disturbance: _Disturbance) -> Tensor:
    scratch = copy_module(call).eval()
    for part in scratch.modules():
        if isinstance(part, Current) or (isinstance(part, EngineLayer) and part.surrogate is None):
            part.register_forward_hook(lambda _layer, _inputs, output: _add_noise(output))
    with torch.random.fork_rng(devices=[]), disturbance:
        output: Tensor = scratch(arrange_batch(probe, scratch.layout))
    return output
