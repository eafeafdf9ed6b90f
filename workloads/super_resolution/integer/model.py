"""What the networks with integer spikes share: they train in the engines, and predict in the integer kernel."""

from __future__ import annotations

import functools

import numpy as np
import numpy.typing as npt
import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.built_in import mark_workload_module
from neuro_engine.device import build_like
from neuro_engine.kernels.integer_check import choose_instructions
from neuro_engine.models.pretrained.stages import suits_one_call
from neuro_engine.network import SpikingNetwork
from workloads.super_resolution.common.inference import PixelEnlarger
from workloads.super_resolution.integer.graph import ConvGraph
from workloads.super_resolution.integer.kernel import run_in_kernel, train_in_kernel
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.latent import MID_GREY, to_pixels
from workloads.super_resolution.photos.resize import enlarge

_CACHED_ROWS = 8
"""So many rows of a tile's blocks stay in the core's cache."""


@mark_workload_module
class IntegerUpscaler(SpikingNetwork):
    """Maps pixels from -1 to 1 (1, B, 3, h, w) to the block of the result for each of them (B, 3 scale^2, h, w).

    Args:
        graph: the part that runs on the core group.
        scale: the factor on height and width.
        reach: how many pixels of the input far it sees.
        tile: rows and columns of the parts in which it enlarges an image, without that margin.

    Attributes:
        edge_padding: how often an image's outermost pixels are repeated before it is enlarged. Training has none.
    """

    def __init__(self, graph: ConvGraph, scale: int, reach: int, tile: int) -> None:
        super().__init__({"graph": graph})
        self.scale = scale
        self.edge_padding = 0
        self._reach = reach
        self._tile = tile

    @property
    def graph(self) -> ConvGraph:
        """The part that runs on the core group."""
        graph = self.layers["graph"]
        assert isinstance(graph, ConvGraph)
        return graph

    def run_graph(self, x: Tensor) -> Tensor:
        """The graph's output for whole numbers (B, C, h, w)."""
        current = None
        if next(self.parameters()).is_cpu and suits_one_call(x[None]):
            if torch.is_grad_enabled():
                current = train_in_kernel(self.graph, x)
            elif choose_instructions():
                current = run_in_kernel(self.graph, x)
        return self.layers(x[None]) if current is None else current

    def build_enlarger(self) -> PixelEnlarger:
        """The network as a function that enlarges images of any size."""
        return PixelEnlarger(self._enlarge_tile, self.scale, self._tile, self._reach)

    @torch.no_grad()
    def _enlarge_tile(self, low: Image) -> npt.NDArray[np.float32]:
        padding, (rows, columns) = self.edge_padding, low.shape[:2]
        padded = F.pad(to_pixels(low), (padding,) * 4, mode="replicate") if padding else to_pixels(low)
        pixels = _convert_to_image(self(padded[None])[0], self.scale)
        border = self.scale * padding
        return pixels[border : border + self.scale * rows, border : border + self.scale * columns]


def _convert_to_image(blocks: Tensor, scale: int) -> npt.NDArray[np.float32]:
    """Turn blocks (3 scale^2, h, w) into an image with white at 255, in their own memory, because it is large."""
    _, rows, columns = blocks.shape
    lines, order = blocks.movedim(0, 2).contiguous().flatten(1), _order_pixels(columns, scale)
    for some in lines.split(_CACHED_ROWS):
        torch.mul(some.index_select(1, order).add_(1), MID_GREY, out=some)
    image: npt.NDArray[np.float32] = lines.view(scale * rows, scale * columns, 3).numpy()
    return image


@functools.lru_cache(maxsize=4)
def _order_pixels(columns: int, scale: int) -> Tensor:
    """Where a row of blocks has each value of its rows of pixels. `pixel_shuffle` is slow on whole images."""
    places = torch.arange(columns * 3 * scale**2, dtype=torch.int32).view(1, columns, -1)
    return F.pixel_shuffle(places.movedim(2, 0), scale).movedim(0, 2).flatten()


def enlarge_bicubically(low: Tensor, scale: int) -> Tensor:
    """The blocks (B, 3 scale^2, h, w) of the bicubic result for pixels (B, 3, h, w)."""
    padded = F.pad(low, (2, 2, 2, 2), mode="replicate").contiguous(memory_format=torch.channels_last)
    return F.conv2d(padded, build_like(low, build_bicubic_filters, scale), groups=3)


@functools.cache
def build_bicubic_filters(scale: int) -> Tensor:
    """The filters (3 scale^2, 1, 5, 5) of `enlarge_bicubically`, in a group for each colour."""
    block = slice(2 * scale, 3 * scale)
    taps = enlarge(np.eye(25).reshape(5, 5, 25), scale)[block, block].reshape(scale**2, 25)
    return torch.from_numpy(np.tile(taps, (3, 1))).float().view(-1, 1, 5, 5)
