"""Convert networks to and from NIR, the Neuromorphic Intermediate Representation (Pedersen et al. 2024).

It needs the extra `interop`. A network that is converted to NIR and back is the same, bit for bit.
`docs/engine.md` lists what can be converted. `neuro_engine.interop.nir_neuron` explains how neurons
with discrete time steps become neurons in continuous time.

| layer or neuron | node |
|---|---|
| `SpikingLinear`, `Readout`, `SpikingConv1d`, `SpikingConv2d` | Affine, Conv1d or Conv2d, then neurons |
| `LIF` with a leak below 1, with a leak of 1, with a `synapse_leak` | LIF, IF, CubaLIF |
| neurons that never fire | LI, or I if the leak is 1 |
| `AvgPool2d`, `SumPool2d`, `Flatten` | the node of that name |
| `Residual` that adds, `BinaryResidual`, `Graph` | several edges to a node |
| `Concatenate` of flat features in a `Graph` | a Linear for each input, which moves it to its place |
| `SpikingRecurrent`, converted RLeaky and RSynaptic | a loop of neurons and a Linear or Conv2d |
| `Vote`; a converted pool along one axis | Linear; Conv1d |
| `OverTime` as the last layer | none: the graph's metadata `over_time` name it |
| other `Loop`s, `Scale`, `Delay` (only read) | loops, Scale, Delay |

snnTorch reads a graph only if its leaks are below 1, and needs `start_dim = 1` in its `Flatten` for batches.
SpikingJelly needs nir 1.0.7 or newer. nir 1.0.8 reports a wrong shape for a Conv2d in a file, if it has groups or its
kernel is not square: read it with `nir.read(path, type_check=False)`.
"""

from __future__ import annotations

import copy
import logging
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import numpy as np
import torch

from neuro_engine.engines.storage import widen
from neuro_engine.extras import install_command
from neuro_engine.interop.nir_export import Exporter
from neuro_engine.interop.nir_import import OVER_TIME, from_nir
from neuro_engine.interop.nir_neuron import (
    DT,
    check_neuron,
    list_analog_inputs,
)
from neuro_engine.layer_names import prefix_errors
from neuro_engine.network import SpikingNetwork

if TYPE_CHECKING:
    import nir

__all__ = ["DT", "from_nir", "to_nir"]
_LOG = logging.getLogger(__name__)


def _import_nir() -> Any:
    try:
        import nir
    except ImportError:
        raise ImportError(f"the package nir is not installed: run {install_command('interop')}") from None
    return nir


@torch.no_grad()
def to_nir(network: SpikingNetwork, input_shape: Sequence[int], dt: float = DT) -> nir.NIRGraph:
    """Convert a network, as it runs in evaluation mode, to a NIR graph.

    Each layer becomes two nodes: a synapse with the layer's name, in which _ replaces dots, and a neuron NAME_neuron.
    A readout without a leak is only a synapse. The norm is folded into the weights. Dropout is left out. A max pool of
    spikes becomes an average pool, and neurons that fire at any input. The layer after a residual block has edges from
    both of its branches. The log has a warning if other libraries would reset the neurons differently.

    Args:
        network: the network. It is not changed.
        input_shape: shape of one sample at one time step: (C, H, W) or (I,).
        dt: duration of a time step in seconds.

    Raises:
        ImportError: if the package nir is not installed.
        ValueError: if NIR has no node for a layer, a connection or a neuron.
    """
    check_neurons(network)
    frozen = copy.deepcopy(network).eval()
    frozen.set_precision("fp32")
    like = widen(next(iter(frozen.parameters()), torch.zeros(())))
    frozen.to(like.dtype)  # half precision cannot hold the time constants
    exporter = Exporter(_import_nir(), dt, tuple(input_shape), like.cpu().numpy().dtype)
    y, last = exporter.layer("", frozen.layers, like.new_zeros(1, 1, *input_shape), ["input"])
    of_steps = y.dim() > 2  # a readout returns the mean over time (B, O)
    exporter.add("output", exporter.nir.Output({"output": np.array(y.shape[1 + of_steps :])}), last)
    for reset in sorted(exporter.lost_resets):
        _LOG.warning(
            "NIR has no field for the neurons' reset %r: only NeuroFed reads it from the metadata. Other libraries set "
            "the membrane to 0 and get other spikes; set the reset there after the import",
            reset,
        )
    graph = exporter.nir.NIRGraph(exporter.nodes, exporter.edges)
    graph.metadata = list_analog_inputs(exporter.nodes) | (
        {OVER_TIME: exporter.over_time} if exporter.over_time else {}
    )
    return graph


def check_neurons(network: SpikingNetwork) -> None:
    """Raise a ValueError if NIR lacks a layer's neurons. No change to the other layers could make up for that."""
    for name, layer in network.engine_layers():
        with prefix_errors(name):
            check_neuron(layer.neuron)
