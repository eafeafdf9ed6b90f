"""Users' networks with `torch.compile`, as a careful user sets them up.

Only the time step or the neurons are compiled, because unrolling a whole loop takes minutes. A first synapse runs once
for all time steps where that changes nothing, and convolutions have their channels last.
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_map_only

_FIRST_SYNAPSES = {
    **dict.fromkeys(("feed_forward", "recurrent", "learned_beta", "by_hand"), "fc1"),
    **dict.fromkeys(("membrane_output", "skip_connection"), "fc1"),
    "synaptic": "fcs.0",
    "activity": "conv1",
    "lsnn": "w_in",
    "learned_times": "i2h",
    "plif": "net.0",
}


def compile_network(name: str, module: nn.Module) -> nn.Module:
    """A compiled copy of the network of this name."""
    torch.compiler.reset()
    torch._dynamo.config.recompile_limit = 64
    module = copy.deepcopy(module).to(memory_format=torch.channels_last)  # type: ignore[call-overload]
    parts: list[Any] = list(module.modules())
    for part in parts:
        if type(part).__name__ in ("IAFSqueeze", "_BatchFirstLIF"):  # neurons with a short loop of their own
            part.compile(dynamic=False)
        elif hasattr(part, "step"):
            part.step = partial(_run_step, torch.compile(part.step, dynamic=False), part)
        elif type(part).__name__.endswith("LIFNode"):
            part.forward = partial(_fire_flat, part)
    if name not in _FIRST_SYNAPSES:
        return module
    first = module.get_submodule(_FIRST_SYNAPSES[name])
    module.set_submodule(_FIRST_SYNAPSES[name], nn.Identity())
    return nn.Sequential(first, module)


def _run_step(step: Callable[..., Any], owner: nn.Module, x: Tensor, *states: Any) -> Any:
    """The initial states get a gradient like the later ones, so that one graph serves all steps."""

    def prepare(state: Tensor) -> Tensor:
        return state if state.requires_grad else _move_channels_last(state).detach().requires_grad_(owner.training)

    if not all(isinstance(state, Tensor) and state.requires_grad == owner.training for state in states):
        states = tree_map_only(Tensor, prepare, states)
    return step(_move_channels_last(x), *states)


def _move_channels_last(x: Tensor) -> Tensor:
    return x.contiguous(memory_format=torch.channels_last) if x.dim() == 4 else x


@torch.compile(dynamic=True)
def _fire(neurons: Any, current: Tensor) -> Any:
    return neurons.multi_step_forward(current)


def _fire_flat(neurons: Any, current: Tensor) -> Any:
    """SpikingJelly's neurons get flat maps, so that one graph serves all layers."""
    pixels = current.movedim(2, -1).contiguous()
    return _fire(neurons, pixels.flatten(1)).view(pixels.shape).movedim(-1, 2)
