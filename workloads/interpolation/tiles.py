"""Interpolates a large image in overlapping tiles, one on each core. The result does not depend on their number."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import torch

from neuro_engine.threads import count_threads
from workloads.data.image_files import Image
from workloads.progress import Progress

TILE, MARGIN = 384, 16
"""In known pixels. Both are multiples of 8, so that all tiles have the same grids of patches and cells."""
LARGE_PIXELS = 2 * TILE**2
"""Images with more known pixels are cut into tiles."""


def enlarge_in_tiles(
    enlarge: Callable[[Image], Image], image: Image, factor: int, progress: Progress, tile: int = TILE
) -> Image:
    """Apply `enlarge` to all tiles, on the engines' threads. `progress` is called after each tile."""
    height, width = image.shape[:2]
    result = np.empty((factor * height, factor * width, *image.shape[2:]), image.dtype)
    corners = [(top, left) for top in range(0, height, tile) for left in range(0, width, tile)]

    def fill(corner: tuple[int, int]) -> None:
        large = enlarge(image[tuple(slice(max(0, at - MARGIN), at + tile + MARGIN) for at in corner)])
        inner = tuple(slice(factor * min(at, MARGIN), factor * (min(at, MARGIN) + tile)) for at in corner)
        result[tuple(slice(factor * at, factor * (at + tile)) for at in corner)] = large[inner]

    threads = torch.get_num_threads()
    # The solver's operations are too small for torch's own threads.
    pool = ThreadPoolExecutor(count_threads(), initializer=torch.set_num_threads, initargs=(1,))
    try:
        for done, _ in enumerate(pool.map(fill, corners), 1):
            progress(done, len(corners))
    finally:
        pool.shutdown(cancel_futures=True)
        torch.set_num_threads(threads)
    return result
