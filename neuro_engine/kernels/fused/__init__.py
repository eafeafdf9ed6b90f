"""Kernels for GPUs, in Triton, with the names and arguments of `neuro_engine.kernels.native`.

Synapses have none: torch's dense operations are faster there than following events.
"""

from neuro_engine.kernels.fused.bits import pack, unpack
from neuro_engine.kernels.fused.counts import count_connections
from neuro_engine.kernels.fused.launch import empty
from neuro_engine.kernels.fused.maps import pool_backward, pool_forward
from neuro_engine.kernels.fused.neuron import MAX_STEPS, neuron_backward, neuron_backward_again, neuron_forward
from neuro_engine.kernels.fused.norm import norm_backward_, norm_gradients, normalisation
from neuro_engine.kernels.fused.weights import standardise, standardise_backward
from neuro_engine.kernels.native.checks import pixels
from neuro_engine.kernels.native.maps import WIDEST_POOL
from neuro_engine.kernels.native.neuron import supports

__all__ = [
    "MAX_STEPS",
    "WIDEST_POOL",
    "count_connections",
    "empty",
    "neuron_backward",
    "neuron_backward_again",
    "neuron_forward",
    "norm_backward_",
    "norm_gradients",
    "normalisation",
    "pack",
    "pixels",
    "pool_backward",
    "pool_forward",
    "standardise",
    "standardise_backward",
    "supports",
    "unpack",
]
