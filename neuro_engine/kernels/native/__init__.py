"""Python functions for the kernels in `csrc`. They check their arguments and raise a ValueError if one is wrong.

Maps are torch tensors whose channels are next to each other in memory: (N, C, H, W) in torch's channels-last format, or
(N, C). N is time times batch, with time first. Values are float32 or float16.
"""

from neuro_engine.kernels.native.binding import library, unavailable_reason
from neuro_engine.kernels.native.checks import pixels
from neuro_engine.kernels.native.events import (
    Geometry,
    Spikes,
    count_depthwise_pairs,
    count_pairs,
    count_planes,
    pack,
    tally,
    unpack,
)
from neuro_engine.kernels.native.layer import BackwardResult, DensityLimits, Layer, Steps
from neuro_engine.kernels.native.maps import (
    WIDEST_POOL,
    flatten_maps,
    pool_backward,
    pool_forward,
    round_half,
    round_sequences,
)
from neuro_engine.kernels.native.neuron import (
    integrate,
    leak_gradient,
    neuron_backward,
    neuron_forward,
    supports,
    supports_sequence,
)
from neuro_engine.kernels.native.norm import (
    Normalisation,
    channel_statistics,
    norm_backward_,
    norm_gradients,
    normalisation,
)
from neuro_engine.kernels.native.sequence import (
    STATE_VARIABLES,
    SequenceRecord,
    SequenceTensors,
    sequence_backward,
    sequence_forward,
)
from neuro_engine.kernels.native.synapse import gather, layer_forward, scatter, suits_dense_winograd
from neuro_engine.kernels.native.weights import arrange_weights, standardise, standardise_backward, to_half

__all__ = [
    "STATE_VARIABLES",
    "WIDEST_POOL",
    "BackwardResult",
    "DensityLimits",
    "Geometry",
    "Layer",
    "Normalisation",
    "SequenceRecord",
    "SequenceTensors",
    "Spikes",
    "Steps",
    "arrange_weights",
    "channel_statistics",
    "count_depthwise_pairs",
    "count_pairs",
    "count_planes",
    "flatten_maps",
    "gather",
    "integrate",
    "layer_forward",
    "leak_gradient",
    "library",
    "neuron_backward",
    "neuron_forward",
    "norm_backward_",
    "norm_gradients",
    "normalisation",
    "pack",
    "pixels",
    "pool_backward",
    "pool_forward",
    "round_half",
    "round_sequences",
    "scatter",
    "sequence_backward",
    "sequence_forward",
    "standardise",
    "standardise_backward",
    "suits_dense_winograd",
    "supports",
    "supports_sequence",
    "tally",
    "to_half",
    "unavailable_reason",
    "unpack",
]
