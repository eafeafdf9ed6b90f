"""What follows from the shapes of a layer alone. It is computed once for each combination of shapes."""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

import torch

from neuro_engine.kernels.native import Geometry
from neuro_engine.padded_synapse import PaddedConvSynapse
from neuro_engine.synapse import ConvSynapse, ConvTransposeSynapse, FanOut, LinearSynapse, Synapse


class SynapsePlan(NamedTuple):
    """A synapse with the shapes of its input and its weights."""

    output_shape: torch.Size
    """Shape of the current (N, O, ...)."""
    forward: Geometry
    """The kernels' description of the map from inputs to outputs."""
    backward: Geometry
    """The map in the opposite direction, from outputs to inputs."""
    dense_ops: int
    """Operations of one engine if nothing is skipped."""
    forward_partners: FanOut
    """FP operations of a non-zero input."""
    backward_partners: FanOut
    """BP operations of a non-zero gradient."""


@lru_cache(maxsize=1024)
def plan_synapse(synapse: Synapse, input_shape: torch.Size, weight_shape: torch.Size) -> SynapsePlan:
    """The plan for inputs (N, C, ...) and weights of these shapes."""
    output_shape = synapse.output_shape(input_shape, weight_shape)
    g = _geometry(synapse, input_shape, output_shape, weight_shape[2:])
    reversed_maps = g.n, g.oh, g.ow, g.oc, g.h, g.w, g.c
    return SynapsePlan(
        output_shape,
        g,
        Geometry(*reversed_maps, g.kh, g.kw, g.stride, g.padding, 1 - g.transposed, g.more_above, is_backward=True),
        synapse.dense_ops(input_shape, weight_shape),
        synapse.forward_partners(input_shape, weight_shape),
        synapse.backward_partners(input_shape, weight_shape),
    )


def _geometry(synapse: Synapse, x_shape: torch.Size, y_shape: torch.Size, kernel: torch.Size) -> Geometry:
    if isinstance(synapse, LinearSynapse):
        return Geometry(x_shape[0], 1, 1, x_shape[1], 1, 1, y_shape[1], 1, 1, 1, 0, 0)
    assert isinstance(synapse, ConvSynapse | ConvTransposeSynapse)
    n, c, h, w = x_shape
    _, o, oh, ow = y_shape
    transposed = isinstance(synapse, ConvTransposeSynapse)
    left, _, above, _ = synapse.margins if isinstance(synapse, PaddedConvSynapse) else (synapse.padding,) * 4
    return Geometry(n, h, w, c, oh, ow, o, kernel[0], kernel[1], synapse.stride, left, transposed, above - left)
