"""Enlarges an image file with an exported graph."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray
from PIL import Image as Pillow

from ..images import Bytes, decode_image, open_image, reduce_grey
from .graph import Graph
from .inputs import TileInput


def enlarge_file(graph: Graph, path: Path) -> Pillow.Image:
    """The pixels that `neurofed upscale` gives, with the file's colour profile. Errors are those of `open_image`."""
    from ..enlarging import Tile, enlarge_pixels, iter_tiles, pad_to_multiple  # only upscalers need SciPy

    tiles: TileInput = graph.reader

    def enlarge(low: Bytes, _number: int, _passes: int) -> Iterator[Tile]:
        padded = pad_to_multiple(low, tiles.multiple)
        return iter_tiles(low, tiles.scale, tiles.tile, tiles.margin, lambda *part: _enlarge_tile(graph, padded[part]))

    with open_image(path) as image:
        colour, alpha, _ = decode_image(image)
        profile = None if image.mode == "CMYK" else image.info.get("icc_profile")
    colour = colour if colour.dtype == np.uint8 else reduce_grey(path, colour)
    result = enlarge_pixels(colour, alpha, tiles.scale, enlarge, tiles.denoise)
    result.info["icc_profile"] = profile
    return result


def _enlarge_tile(graph: Graph, low: Bytes) -> NDArray[Any]:
    (large,) = graph.run(low.transpose(2, 0, 1).astype(np.float32) / 255)
    return 255 * large.transpose(1, 2, 0)
