"""What the networks with integer spikes share: they train in the engines, and predict in the integer kernel."""

from __future__ import annotations

import functools

import numpy as np
import numpy.typing as npt
import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.built_in import mark_workload_module
from neuro_engine.kernels.integer_check import choose_instructions
from neuro_engine.models.pretrained.stages import suits_one_call
from neuro_engine.network import SpikingNetwork
from workloads.super_resolution.common.inference import PixelEnlarger
from workloads.super_resolution.integer.graph import ConvGraph
from workloads.super_resolution.integer.kernel import run_in_kernel, train_in_kernel
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.latent import MID_GREY, to_pixels
from workloads.super_resolution.photos.resize import enlarge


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
        blocks = self(padded[None])[0, :, padding : padding + rows].movedim(0, 2)
        order = _order_pixels(columns, padding, self.scale)
        large = blocks.flatten(1).index_select(1, order).view(self.scale * rows, self.scale * columns, 3)
        pixels: npt.NDArray[np.float32] = large.add_(1).mul_(MID_GREY).numpy()
        return pixels


@functools.lru_cache(maxsize=4)
def _order_pixels(columns: int, padding: int, scale: int) -> Tensor:
    """Where a padded row of blocks has each value of its rows of pixels. `pixel_shuffle` is slow on whole images."""
    places = torch.arange((columns + 2 * padding) * 3 * scale**2).view(1, -1, 3 * scale**2)
    return F.pixel_shuffle(places[:, padding : padding + columns].movedim(2, 0), scale).movedim(0, 2).flatten()


def enlarge_bicubically(low: Tensor, scale: int) -> Tensor:
    """The blocks (B, 3 scale^2, h, w) of the bicubic result for pixels (B, 3, h, w)."""
    padded = F.pad(low, (2, 2, 2, 2), mode="replicate").contiguous(memory_format=torch.channels_last)
    return F.conv2d(padded, build_bicubic_filters(scale).to(low))


@functools.cache
def build_bicubic_filters(scale: int) -> Tensor:
    """The filters (3 scale^2, 3, 5, 5) of `enlarge_bicubically`."""
    block = slice(2 * scale, 3 * scale)
    taps = enlarge(np.eye(25).reshape(5, 5, 25), scale)[block, block].reshape(scale**2, 25)
    return torch.from_numpy(np.kron(np.eye(3), taps)).float().view(-1, 3, 5, 5)
