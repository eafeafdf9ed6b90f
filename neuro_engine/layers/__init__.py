"""Layers for building networks: torch modules for tensors with time first (T, B, ...), computed by the engines.

By default weights are standardised: mean 0 and norm 1 over the fan-in, times a learned gain per output channel. Unlike
a batch norm, this keeps zeros of the gradient zero, and has no statistics that federated workers would have to combine.
Call `neuro_engine.calibration.calibrate` once to set the gains: with badly chosen gains, deep networks never fire.

Keys of a layer's `state_dict`, by norm:

| norm | keys |
|---|---|
| "weight" | `weight`, `gain`, `bias` |
| "batch", "threshold" | `weight`, `norm.weight`, `norm.bias`, `norm.running_mean`, `norm.running_var` |
| "affine" | `weight`, `norm.scale`, `norm.shift` |
| "none" | `weight`, `bias` |

A learned leak adds `leak_logit`, a recurrent layer adds `recurrent_weight`. A readout has `weight` and `bias`. The
layers that `federate` converts may have `raw_leak` or `leak_tau` for `leak_logit`, and `recurrent_bias`. In a
`SpikingNetwork` the keys begin with `layers.NAME.`, and in a `Residual` block `body.` or `shortcut.` follows.
"""

from neuro_engine.layers.attention import MatMul, SpikingSelfAttention, SpikingTransformerBlock
from neuro_engine.layers.base import EngineLayer, engine_layers, follow
from neuro_engine.layers.binary_residual import BinaryResidual
from neuro_engine.layers.blocks import Chain, Residual
from neuro_engine.layers.conv1d import SpikingConv1d
from neuro_engine.layers.current import AlphaNeurons, Current, Membranes, Neurons
from neuro_engine.layers.filters import Constant, Delay, Scale, SynapseFilter
from neuro_engine.layers.gated import SpikingGRU, SpikingLSTM, ThresholdLSTM
from neuro_engine.layers.graph import Complement, Concatenate, Graph, Loop, Multiply, OverTime
from neuro_engine.layers.masking import Masked, pad_sequences
from neuro_engine.layers.norms import BatchNorm, FrozenAffine, Norm, NormFactory, NormName, WeightNorm, standardise
from neuro_engine.layers.parallel import ParallelNeurons
from neuro_engine.layers.recurrent import SpikingRecurrent
from neuro_engine.layers.shaping import (
    AvgPool2d,
    Dropout,
    Flatten,
    GlobalAvgPool2d,
    MaxPool2d,
    Operation,
    RateMaxPool2d,
    SumPool2d,
    Unflatten,
    Vote,
)
from neuro_engine.layers.spiking import Readout, SpikingConv2d, SpikingConvTranspose2d, SpikingLayer, SpikingLinear
from neuro_engine.layers.stateful import KeptState, keep_state, record_membranes

__all__ = [
    "AlphaNeurons",
    "AvgPool2d",
    "BatchNorm",
    "BinaryResidual",
    "Chain",
    "Complement",
    "Concatenate",
    "Constant",
    "Current",
    "Delay",
    "Dropout",
    "EngineLayer",
    "Flatten",
    "FrozenAffine",
    "GlobalAvgPool2d",
    "Graph",
    "KeptState",
    "Loop",
    "Masked",
    "MatMul",
    "MaxPool2d",
    "Membranes",
    "Multiply",
    "Neurons",
    "Norm",
    "NormFactory",
    "NormName",
    "Operation",
    "OverTime",
    "ParallelNeurons",
    "RateMaxPool2d",
    "Readout",
    "Residual",
    "Scale",
    "SpikingConv1d",
    "SpikingConv2d",
    "SpikingConvTranspose2d",
    "SpikingGRU",
    "SpikingLSTM",
    "SpikingLayer",
    "SpikingLinear",
    "SpikingRecurrent",
    "SpikingSelfAttention",
    "SpikingTransformerBlock",
    "SumPool2d",
    "SynapseFilter",
    "ThresholdLSTM",
    "Unflatten",
    "Vote",
    "WeightNorm",
    "engine_layers",
    "follow",
    "keep_state",
    "pad_sequences",
    "record_membranes",
    "standardise",
]
