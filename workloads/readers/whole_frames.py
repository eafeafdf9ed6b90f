"""Reads frames of a video in their own size, upright and in RGB, for networks that learn from pixels."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np

from .host import DataError, warn_once
from .video_decoder import FrameConsumer, open_decoder
from .video_stream import import_av
from .videos import Bytes, read_orientation

UNSPECIFIED = 2
"""The code for unknown primaries, transfer curves and matrices in ITU-T H.273, whose codes FFmpeg uses."""
_HDR_CURVES = {16: "PQ", 18: "HLG"}
_MOST_SD_COLUMNS, _MOST_SD_ROWS = 1279, 576
"""Players show a video that names no matrix with that of BT.601 up to this size, and else with that of BT.709."""


class FrameConverter:
    """Turns decoded frames into upright RGB images. The first frame of the video says how.

    Attributes:
        is_turned: whether rows and columns change places.
        upright_size: columns and rows of the images.

    Raises:
        DataError: from any method, for HDR, for interlaced frames, and for a frame of another size than the first.
    """

    def __init__(self, path: Path, first: Any) -> None:
        av = import_av()
        self._path, self._size = path, (first.width, first.height)
        self._check(first)
        if first.format.components[0].bits > 8:
            warn_once(f"{path} has more than 8 bits a channel, but only 8 are used")
        self.is_turned, self._steps = read_orientation(av.sidedata.sidedata.SideDataContainer(first))
        self.upright_size = (first.height, first.width) if self.is_turned else self._size
        self._reformatter = av.video.reformatter.VideoReformatter()
        flags = av.video.reformatter.Interpolation  # the fast default is a level too dark, and repeats chroma samples
        self._interpolation = flags.BICUBIC | flags.ACCURATE_RND | flags.FULL_CHR_H_INT
        is_hd = first.width > _MOST_SD_COLUMNS or first.height > _MOST_SD_ROWS
        self._matrix = "itu709" if is_hd and first.colorspace == UNSPECIFIED else None

    def convert(self, frame: Any) -> Bytes:
        """(H, W, 3)."""
        self._check(frame)
        pixels = self._reformatter.reformat(
            frame, format="rgb24", src_colorspace=self._matrix, interpolation=self._interpolation, threads=1
        ).to_ndarray()
        turned = pixels.swapaxes(0, 1) if self.is_turned else pixels
        return np.ascontiguousarray(turned[:: self._steps[0], :: self._steps[1]])

    def _check(self, frame: Any) -> None:
        if curve := _HDR_CURVES.get(frame.color_trc):
            raise DataError(f"{self._path}: the video is HDR ({curve}), and the networks know only SDR: tone-map it")
        if frame.interlaced_frame:
            raise DataError(
                f"{self._path}: the video is interlaced, and a network would sharpen its combs: deinterlace it, as "
                "with `ffmpeg -i IN -vf bwdif OUT.mp4`"
            )
        if (frame.width, frame.height) != self._size:
            sizes = "{}x{} to {}x{}".format(*self._size, frame.width, frame.height)
            raise DataError(f"{self._path}: the frames change from {sizes} pixels: cut the video there")


def iter_spread_frames(path: Path, count: int) -> Iterator[Bytes]:
    """The frames in the middles of so many equal parts of a video, one by one. A short video repeats some.

    Raises:
        ConfigError: if PyAV is not installed.
        DataError: as `Video` and `FrameConverter` do.
    """
    with open_decoder(path) as decoder, contextlib.ExitStack() as resources:
        consumer = FrameConsumer(FrameConverter(path, decoder.first_frame).convert)
        decoder.consumers.append(consumer)
        resources.callback(decoder.consumers.remove, consumer)
        for middle in (np.arange(count) + 0.5) / count:
            yield decoder.read(consumer, lambda: np.array([int(middle * len(decoder.times_s))]))[0]  # noqa: B023
