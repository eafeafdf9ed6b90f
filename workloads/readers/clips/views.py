"""Reads a video in two views, the whole frame and the moving region, each with its frames and its flow."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

import numpy as np

from .. import events
from ..fit import Fit
from ..host import DataError
from ..opencv import import_opencv
from ..videos import Bytes, FrameFormat, Video, VideoWindow
from . import motion
from .motion import SquareRegion
from .pairs import Motion, compute_flow

if TYPE_CHECKING:
    from torch import Tensor

LEVELS: Final = 255
"""Values from 0 to 1 are stored as bytes."""
_FLOW_INTERVAL_S, _MAX_FLOW_FRAMES = 0.08, 8
"""The flow is the movement in this time, whatever the frame rate. It is measured over at most so many frames."""
_FINE_DECODED_SIDE = 320


class ClipViews(NamedTuple):
    """A clip, with values from 0 to 1."""

    whole: Tensor
    """(T, S, S, 3): the frames."""
    region: Tensor
    """(T, S, S, 3): their moving region, enlarged."""
    histograms: Tensor
    """(2, T, C, H, W): the motion in the frames, and in the region."""


def split_vector(vector: Tensor, shapes: Sequence[Sequence[int]]) -> list[Tensor]:
    """The tensors that lie one after the other in the last axis."""
    parts = vector.split([math.prod(shape) for shape in shapes], -1)
    return [part.unflatten(-1, shape) for part, shape in zip(parts, shapes, strict=True)]


@dataclass(frozen=True, slots=True)
class ViewReader:
    """Reads the `ClipViews` of a video as one vector of bytes. The attributes are the settings of these names."""

    frames: int
    size: int
    motion: Motion
    fit: Fit
    features: Literal["coarse", "fine"] = "coarse"

    @classmethod
    def from_settings(cls, settings: Any) -> ViewReader:
        """The reader of a task."""
        return cls(settings.frames, settings.size, settings.motion, settings.fit, settings.features)

    @property
    def cache_key(self) -> str:
        return repr(self)

    @property
    def frame_format(self) -> FrameFormat:
        """Frames are decoded at twice the size, so that a small region keeps detail. Fine features have a limit."""
        side = 2 * self.size if self.features == "coarse" else min(2 * self.size, max(self.size, _FINE_DECODED_SIDE))
        return FrameFormat(side, colour=True, fit=self.fit)

    @property
    def flow_pixels(self) -> int:
        """The number of pixels of a clip whose optical flow is computed."""
        return 2 * self.frames * motion.FLOW_SIDE**2

    def __call__(self, path: Path) -> Bytes:
        """Read a whole file. Errors are those of `Video`."""
        if path.suffix.lower() in events.ENDINGS:
            raise DataError(f"{path}: workload.backbone needs videos, but this is an event recording")
        with self.frame_format.open(path) as video:
            return self.read_window(video.as_window())

    def decode_frames(self, path: Path) -> None:
        """See `ChangeReader.decode_frames`."""
        with self.frame_format.open(path) as video:
            self._sample_pairs(video.as_window())

    def announce_window(self, window: VideoWindow) -> None:
        """`Video.announce` for `read_window`."""
        video, start_s, end_s = window
        video.announce(lambda: video.select_pairs(self.frames, _choose_gap_frames(video), start_s, end_s))

    def read_window(self, window: VideoWindow) -> Bytes:
        """Read a part of a video that is open in `frame_format`."""
        pairs, intervals_s = self._sample_pairs(window)
        views, histograms = self._describe_motion(pairs, intervals_s)
        images = [_resize(region.crop(pairs[0, t]), self.size) for view in views for t, region in enumerate(view)]
        return np.concatenate((np.ravel(images), histograms))

    def _describe_motion(self, pairs: Bytes, intervals_s: list[float]) -> tuple[list[list[SquareRegion]], Bytes]:
        """The squares of both views, and their histograms as one vector."""
        cv2 = import_opencv()
        before, after = (np.stack([cv2.cvtColor(rgb, cv2.COLOR_RGB2GRAY) for rgb in part]) for part in pairs)
        after = np.stack([motion.remove_camera_motion(*pair) for pair in zip(before, after, strict=True)])
        views = [[SquareRegion(0, 0, before.shape[-1])] * self.frames, motion.find_moving_regions(before, after)]
        return views, self._compute_histograms(before, after, views, intervals_s)

    def _compute_histograms(
        self, before: Bytes, after: Bytes, views: list[list[SquareRegion]], intervals_s: list[float]
    ) -> Bytes:
        histograms = []
        fine = self.features == "fine"
        for regions in views:
            for t, region in enumerate(regions):
                first, second = (_resize(region.crop(grey[t]), motion.FLOW_SIDE) for grey in (before, after))
                flow = compute_flow(first, second, self.motion, fine=True) * np.float32(
                    _FLOW_INTERVAL_S / intervals_s[t]
                )
                histograms.append(
                    motion.compute_fine_histograms(flow, first) if fine else motion.compute_histograms(flow)
                )
        return np.rint(np.ravel(histograms) * LEVELS).astype(np.uint8)

    def unpack(self, vector: Tensor) -> ClipViews:
        """The views in a vector of this reader."""
        return ClipViews(*split_vector(vector / LEVELS, self._list_shapes()))

    @property
    def length(self) -> int:
        """The number of bytes in a clip's vector."""
        return sum(map(math.prod, self._list_shapes()))

    def _list_shapes(self) -> list[tuple[int, ...]]:
        images = (self.frames, self.size, self.size, 3)
        histogram = motion.FINE_HISTOGRAM_SHAPE if self.features == "fine" else motion.HISTOGRAM_SHAPE
        return [images, images, (2, self.frames, *histogram)]

    def _sample_pairs(self, window: VideoWindow) -> tuple[Bytes, list[float]]:
        """Frames and later ones (2, T, S, S, 3), and the time between them."""
        video = window.video
        gap = _choose_gap_frames(video)
        pairs = video.sample_pairs(self.frames, gap, start_s=window.start_s, end_s=window.end_s)
        indices = window.select_indices(self.frames, gap)
        return pairs, np.maximum(video.times_s[indices + gap] - video.times_s[indices], video.frame_s / 2).tolist()


def _choose_gap_frames(video: Video) -> int:
    return min(round(_FLOW_INTERVAL_S / video.frame_s), _MAX_FLOW_FRAMES, (len(video.times_s) - 1) // 2) or 1


def _resize(image: Bytes, side: int) -> Bytes:
    cv2 = import_opencv()
    method = cv2.INTER_AREA if len(image) > side else cv2.INTER_LINEAR
    resized: Bytes = cv2.resize(image, (side, side), interpolation=method)
    return resized
