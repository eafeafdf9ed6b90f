"""The network of `head=two-stages`: a ResNet-18 without stage 4, whose readout gets stages 3 and 2.

    stem -> stage 1 -> stage 2 -+-> stage 3 -> means of 2x2 cells -+-> readout
                                +------------> means of 2x2 cells -+

On small images, stage 4 has one pixel, and keeps little but what separates a worker's own classes. The earlier stages
stay useful for all classes, so a head refit gains much more from them.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise
from typing import Final

from torch import nn

from neuro_engine.layers import AvgPool2d, Concatenate, Flatten, Graph, Readout
from neuro_engine.models import Backbone, BuildOptions, Classifier, find_backbone
from neuro_engine.models.building import build_modules
from neuro_engine.models.topology import output_shape, scale_width
from workloads.backbone_constants import BINARY_RESNET, BLOCKS_PER_STAGE

_CELLS: Final = 2
"""Rows and columns of the grid of means."""
_MAX_FEATURES: Final = 2048
"""A network that is too wide for the head refit with this grid gets one mean for each channel."""


def build_two_stage_classifier(classes: int, size: int, options: BuildOptions) -> Classifier:
    """The network with random weights, for RGB images of `size` rows and columns."""
    whole = find_backbone(BINARY_RESNET)
    layers = scale_width(whole.layers[:-BLOCKS_PER_STAGE], options.width, whole.min_channels)
    channels_3, side_3 = output_shape(layers, whole.input.channels, size)
    channels_2, side_2 = output_shape(layers[:-BLOCKS_PER_STAGE], whole.input.channels, size)
    cells = _CELLS if (channels_3 + channels_2) * _CELLS**2 <= _MAX_FEATURES else 1
    cells_3, cells_2 = min(cells, side_3), min(cells, side_2)

    modules = list(build_modules(layers, whole.input.channels, size, options).items())
    early, stage_3 = dict(modules[:-BLOCKS_PER_STAGE]), dict(modules[-BLOCKS_PER_STAGE:])
    fork = _build_fork(
        {**stage_3, "means3": _build_pool(side_3, cells_3), "flatten3": Flatten()},
        {"means2": _build_pool(side_2, cells_2), "flatten2": Flatten()},
    )
    readout = Readout(channels_3 * cells_3**2 + channels_2 * cells_2**2, classes, leak=0.0)
    backbone = Backbone(early, replace(whole, layers=whole.layers[: -2 * BLOCKS_PER_STAGE]), channels_2)
    return Classifier(backbone, {"stage3": fork, "readout": readout})


def _build_pool(side: int, cells: int) -> AvgPool2d:
    """The cells cover the whole map. If its side is odd, they share the middle row and column."""
    stride = side // cells
    return AvgPool2d(side - (cells - 1) * stride, stride)


def _build_fork(*branches: dict[str, nn.Module]) -> Graph:
    """Chains of layers that all read the input, and whose outputs are concatenated."""
    layers = {name: layer for branch in branches for name, layer in branch.items()}
    sources = {name: [source] for branch in branches for source, name in pairwise(["", *branch])}
    ends = [list(branch)[-1] for branch in branches]
    return Graph({**layers, "features": Concatenate()}, {**sources, "features": ends})
