"""Convert networks of snnTorch and SpikingJelly, and ordinary ones with ReLUs, to `SpikingNetwork`.

Modules are recognised by their class names, so neither library is imported. One synapse becomes one layer, together
with the batch norm, the pool and the neurons that follow it. The layer has the synapse's name.
`docs/engine.md` lists what can be converted and where the libraries differ. These details add to it:

- `snn.Leaky` may reset by "subtract", "zero" or "none", `snn.Alpha` by "zero", `snn.SLSTM` by "none", and the other
  neurons of snnTorch by "subtract" or "none". SpikingJelly's `v_reset` must be 0 or None.
- A pool between a synapse and its neurons becomes a `PooledCurrent`. `calibrate` skips it, and `to_nir` refuses it
  if it takes the maximum.
- A synapse or a norm that is used twice shares its parameters. Neurons may not be used twice: copy them.
- snnTorch 1.0 clears the state of an `SLSTM` at each step if its two sizes differ. The converted layer does so too.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch import Tensor, nn

from neuro_engine.interop.ann import from_ann
from neuro_engine.interop.convert_layers import (
    PooledCurrent,
)
from neuro_engine.interop.convert_neurons import convert_snntorch_neurons, convert_spikingjelly_neurons
from neuro_engine.interop.recorded_graph import Node, TensorOrigin, TimeLayout
from neuro_engine.interop.traced import NeuronsOf, build_network, record_forward
from neuro_engine.layer_names import iter_children, prefix_errors
from neuro_engine.network import SpikingNetwork
from neuro_engine.surrogate import Surrogate

__all__ = ["PooledCurrent", "from_ann", "from_snntorch", "from_spikingjelly", "join_inputs"]

_CONTAINERS = ("Sequential", "SeqToANNContainer", "MultiStepContainer")


def from_snntorch(
    module: nn.Module,
    *,
    example: Tensor | tuple[Tensor, ...] | None = None,
    output: Callable[[Any], Any] | None = None,
    surrogate: Surrogate | None = None,
    analog_input: bool = False,
) -> SpikingNetwork:
    """Convert a network of snnTorch 1.0.

    Args:
        module: the network. It is not changed. An `nn.Sequential` has the layers of one time step.
        example: a batch as the network takes it. Only a network with a forward method of its own needs it: the method
            runs once, to see how the layers are connected. The values do not matter. For several inputs give a tuple,
            and call the converted network with `join_inputs`.
        output: a function that chooses or computes the output from what the forward method returns. It needs `example`.
        surrogate: surrogate gradient to use instead of the neurons' own.
        analog_input: True if the input holds analog values, not spikes.

    Returns:
        The network. It takes all time steps at once (T, B, ...). It returns the spikes of the last neurons (T, B, ...).
        If the last layer of an `nn.Sequential` is linear, it returns the mean of that layer's output over time (B, O).
        A network with a forward method of its own returns what that method returns. If it returns several tensors, the
        first one that is not a neuron's state.

    Raises:
        ValueError: if a layer or an operation cannot be converted; the message names it and the reason.
    """
    return _convert(module, lambda m: convert_snntorch_neurons(m, surrogate), example, output, analog_input)


def from_spikingjelly(
    module: nn.Module,
    *,
    example: Tensor | tuple[Tensor, ...] | None = None,
    output: Callable[[Any], Any] | None = None,
    surrogate: Surrogate | None = None,
    analog_input: bool = False,
) -> SpikingNetwork:
    """Convert a network of SpikingJelly's `activation_based`, in either step mode.

    Arguments, result and errors are as in `from_snntorch`.
    """
    return _convert(module, lambda m: convert_spikingjelly_neurons(m, surrogate), example, output, analog_input)


def join_inputs(*inputs: Tensor) -> Tensor:
    """The one input (T, B, F) of a converted network whose forward method took several, from those (T, B, ...).

    Raises:
        ValueError: if the inputs differ in T or B.
    """
    if len({x.shape[:2] for x in inputs}) != 1:
        raise ValueError(
            f"expected inputs (T, B, ...) with the same T and B, got {[tuple(x.shape) for x in inputs]}: repeat an "
            "image with encoding.direct"
        )
    return torch.cat([x.reshape(*x.shape[:2], -1) for x in inputs], 2)


def _convert(
    module: nn.Module,
    neurons_of: NeuronsOf,
    example: Tensor | tuple[Tensor, ...] | None,
    output: Callable[[Any], Any] | None,
    analog_input: bool,
) -> SpikingNetwork:
    if example is None and output is not None:
        raise ValueError("output= needs example=, an input batch of the network")
    cached = functools.cache(neurons_of)
    nodes, last, steps = (
        _record_sequential(module, cached) if example is None else record_forward(module, cached, example, output)
    )
    network = build_network(nodes, cached, last, steps).train(module.training)
    if analog_input:
        network.layers.follow(True)
    return network


def _record_sequential(module: nn.Module, neurons_of: NeuronsOf) -> tuple[dict[str, Node], TensorOrigin, int]:
    """What `record_forward` would find for an `nn.Sequential`."""
    nodes: dict[str, Node] = {}
    seen: dict[nn.Module, str] = {}
    last, time = "", TimeLayout.WHOLE
    for name, part in _flatten_layers(module):
        with prefix_errors(name):
            kind = type(part).__name__
            if (neurons_of(part) is not None or kind == "SynapseFilter") and seen.setdefault(part, name) != name:
                raise ValueError(f"this module was already used as {seen[part]}: use a copy (copy.deepcopy) here")
            if getattr(part, "decode", None):
                raise ValueError("neurons that decode need example=, an input batch of the network")
            if name in nodes:
                raise ValueError(f"two layers are named {name!r} after dots are replaced by _: rename one of them")
        nodes[name] = Node(part, (last,))
        last, time = name, TimeLayout.MEAN if kind == "Linear" else TimeLayout.WHOLE
    return nodes, TensorOrigin(last, time, 1), 1


def _flatten_layers(module: nn.Module, name: str = "") -> Iterator[tuple[str, nn.Module]]:
    """The layers in order, also those in containers. A module that is used twice comes twice."""
    if type(module).__name__ not in _CONTAINERS and type(module).forward is not nn.Sequential.forward:
        raise ValueError(
            f"{name or 'the network'}: {type(module).__name__} is not an nn.Sequential; to convert a network with its "
            "own forward method, pass an input batch as example="
        )
    for key, part in iter_children(module):
        inner = f"{name}_{key}" if name else key
        if isinstance(part, nn.Sequential):
            yield from _flatten_layers(part, inner)
        elif type(part).__name__ != "Identity":
            yield inner, part
