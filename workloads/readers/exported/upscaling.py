"""Enlarges an image or a video with an exported graph."""

from __future__ import annotations

import errno
import os
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray
from PIL import Image as Pillow

from ..images import PNG_OPTIONS, Bytes, decode_image, open_image, reduce_grey
from ..videos import is_video_file
from .graph import Graph
from .inputs import TileInput


def enlarge_file(graph: Graph, path: Path) -> Pillow.Image:
    """The pixels that `neurofed upscale` gives, with the file's colour profile. Errors are those of `open_image`."""
    from ..enlarging import enlarge_pixels  # only upscalers need SciPy

    tiles: TileInput = graph.reader
    with open_image(path) as image:
        colour, alpha, _ = decode_image(image)
        profile = None if image.mode == "CMYK" else image.info.get("icc_profile")
    colour = colour if colour.dtype == np.uint8 else reduce_grey(path, colour)
    result = enlarge_pixels(colour, alpha, tiles.scale, lambda low, *_: _iter_tiles(graph, low), tiles.denoise)
    result.info["icc_profile"] = profile
    return result


def write_enlarged(graph: Graph, path: Path, target: Path, progress: Callable[[int, int], None]) -> None:
    """Write the result of an image or a video, whole or not at all. Raises `FileExistsError` if `target` exists."""
    from ..enlarging import enlarge_frame
    from ..enlarging_video import enlarge_video

    tiles: TileInput = graph.reader
    create_draft = partial(_create_draft, path, target)
    if not is_video_file(path):
        image = enlarge_file(graph, path)
        with create_draft() as draft:
            image.save(draft, "PNG", **PNG_OPTIONS)
        return
    enlarge = partial(enlarge_frame, factor=tiles.scale, iter_parts=partial(_iter_tiles, graph))
    enlarge_video(path, target, create_draft, tiles.scale, enlarge, denoise=tiles.denoise, progress=progress)


@contextmanager
def _create_draft(source: Path, target: Path) -> Iterator[Path]:
    if os.path.lexists(target):
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(target))
    draft = target.with_name(f".{target.name}.{secrets.token_hex(4)}")
    draft.touch(0o600 | source.stat().st_mode & 0o666, exist_ok=False)  # as private as the original
    try:
        yield draft
        draft.rename(target)
    finally:
        draft.unlink(missing_ok=True)


def _iter_tiles(graph: Graph, low: Bytes) -> Iterator[tuple[int, int, NDArray[Any]]]:
    from ..enlarging import iter_tiles, pad_to_multiple

    tiles: TileInput = graph.reader
    padded = pad_to_multiple(low, tiles.multiple)
    return iter_tiles(low, tiles.scale, tiles.tile, tiles.margin, lambda *part: _enlarge_tile(graph, padded[part]))


def _enlarge_tile(graph: Graph, low: Bytes) -> NDArray[Any]:
    (large,) = graph.run(low.transpose(2, 0, 1).astype(np.float32) / 255)
    return 255 * large.transpose(1, 2, 0)
