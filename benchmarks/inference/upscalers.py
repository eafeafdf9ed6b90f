"""IMDN and the default upscaler, beside the same networks with ReLUs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import numpy as np
import torch
from support.imdn_source import SourceImdn, find_weights
from support.results import Row
from torch import Tensor

from benchmarks.inference.runtimes import OURS, compare, export_graph, open_peers
from benchmarks.pictures import shipped
from benchmarks.support.snn import timing
from workloads.readers.images import read_image
from workloads.super_resolution.integer.centring import compute_current
from workloads.super_resolution.integer.fast import FastUpscaler
from workloads.super_resolution.integer.graph import INPUT
from workloads.super_resolution.integer.model import enlarge_bicubically
from workloads.super_resolution.loading import load_network
from workloads.super_resolution.photos.images import Image, generate_leaves
from workloads.super_resolution.photos.latent import BLOCK, decode, encode, to_image, to_pixels
from workloads.super_resolution.photos.quality import measure_psnr
from workloads.super_resolution.photos.resize import shrink
from workloads.super_resolution.settings import FAST_NETWORKS

IMDN, DEFAULT = "IMDN", "default upscaler"
MAX_LOSS_DB = 0.05
"""A peer keeps the quality if its PSNR is at most this much below ours."""
_CALIBRATION_PHOTOS, _CALIBRATION_SIDE = 12, 192


class _ReluLayers(torch.nn.Module):
    """The layers of a fast network without their rounding, and the pixel shuffle."""

    def __init__(self, network: FastUpscaler) -> None:
        super().__init__()
        self._graph = network.graph

    def forward(self, x: Tensor) -> Tensor:
        maps = {INPUT: x}
        for name, conv in self._graph.convs.items():
            x = compute_current(conv, maps)
            maps[name] = x.clamp(0, conv.node.max_spikes)
        return decode(x)


def _finish_default(network: FastUpscaler, low: Image, output: Tensor) -> np.ndarray:
    contrast = network.encode_input(to_pixels(low))[1]
    return to_image(enlarge_bicubically(to_pixels(low), BLOCK) + encode(output) * contrast)


def _finish_imdn(_low: Image, output: Tensor) -> np.ndarray:
    return 255 * output[0].movedim(0, 2).numpy()


@torch.no_grad()
def measure_upscaler(
    level: str, name: str, size: tuple[int, int], work: Path, *, rounds: int, quick: bool
) -> list[Row]:
    """The rows for an input of this width and height. It is a reduced mosaic of photos, which also gives the PSNR."""
    photos: Sequence[Image] = [generate_leaves(0, 0, _CALIBRATION_SIDE)] if quick else shipped.read_photos()
    original = read_image(shipped.write_mosaic(work / "mosaic.png", photos[-50:], (BLOCK * size[0], BLOCK * size[1])))
    low = shrink(original, BLOCK)
    weights = find_weights(work, quick=quick)
    network = load_network(str(weights) if name == IMDN else FAST_NETWORKS[BLOCK])
    source: torch.nn.Module
    finish: Callable[[Image, Tensor], np.ndarray]
    if isinstance(network, FastUpscaler):
        source, finish = _ReluLayers(network), partial(_finish_default, network)
    else:
        source, finish = SourceImdn(weights), _finish_imdn

    def prepare(image: Image) -> np.ndarray:
        pixels = to_pixels(image)
        x = network.encode_input(pixels)[0] if isinstance(network, FastUpscaler) else (pixels + 1) / 2
        return x.contiguous().numpy()

    patches = (photo[:_CALIBRATION_SIDE, :_CALIBRATION_SIDE] for photo in photos[:_CALIBRATION_PHOTOS])
    calibration, x = [prepare(shrink(patch, BLOCK)) for patch in patches], prepare(low)
    if not (graph := work / f"{name}.onnx").exists():
        export_graph(source, torch.from_numpy(calibration[0]), graph, any_size=True)
    peers = {peer: partial(run, x) for peer, run in open_peers(level, graph, x.shape, calibration).items()}
    ours = partial(network.build_enlarger(), low)
    results = {OURS: ours(), **{peer: finish(low, torch.tensor(run())) for peer, run in peers.items()}}
    qualities = {who: {"psnr_db": measure_psnr(result, original)} for who, result in results.items()}
    least_db = qualities[OURS]["psnr_db"] - MAX_LOSS_DB
    timings = timing.time_in_turns({OURS: ours, **peers}, rounds=rounds, passes=1)
    return compare(timings, qualities, lambda row: row["psnr_db"] >= least_db)
