"""Packs a batch of clips into one tensor (T, B, P), because the federation's protocol gives a network one tensor.

The P numbers of a row are the network's input in one time step. For each branch there is a frame, the crops of its K
trajectories and their geometry, in the order in which the branch reads the clip. The last numbers are the captions for
training. They are the same in every row, and small whole numbers, so that float32 stores them exactly.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from workloads.video_captioning.graph import Floats
from workloads.video_captioning.text.vocabulary import BLANK

GEOMETRY_COLUMNS = 8
"""Number of columns of `regions.describe_geometry`. The last one says whether a region is present."""
STEP_COLUMNS = (4, 5)
"""Those with the step since the frame before, to the right and downwards."""


@dataclass(frozen=True, slots=True)
class BranchInput:
    """The input of one branch for one clip, in the order in which the branch reads the clip."""

    frames: Floats
    """(T, S, S), or in colour (T, 3, S, S)."""
    crops: Floats
    """(T, K, s, s), or in colour (T, K, 3, s, s)."""
    geometry: Floats
    """(T, K, 8)."""


class CaptionInputs(NamedTuple):
    """The input of the branches for a batch. The index of the branch comes before the index in the batch."""

    frames: Tensor
    """(T, N B, C, S, S) for N branches."""
    crops: Tensor
    """(T, N B K, C, s, s)."""
    geometry: Tensor
    """(N, T, B, K, 8)."""
    captions: Tensor
    """(B, R, L) int64: numbers of words."""


@dataclass(frozen=True, slots=True)
class Layout:
    """The sizes of a batch.

    Args:
        branches: number of branches N.
        frame: rows and columns S of a frame as the network sees it.
        objects: number of trajectories K.
        crop: rows and columns s of a crop.
        captions: number of captions R of a clip in training.
        words: length L of a caption, with its begin and end.
        channels: channels C of a frame and a crop.
    """

    branches: int
    frame: int
    objects: int
    crop: int
    captions: int
    words: int
    channels: int = 1

    @property
    def _parts(self) -> tuple[int, int, int]:
        return (
            self.channels * self.frame**2,
            self.objects * self.channels * self.crop**2,
            self.objects * GEOMETRY_COLUMNS,
        )

    def pack(self, clips: Sequence[Sequence[BranchInput]], captions: Sequence[Sequence[Sequence[int]]] = ()) -> Tensor:
        """Pack clips, with one stream for each branch, and captions (B, R, L) or else blanks, as (T, B, P) float32."""
        if not len(captions):
            captions = [[[BLANK] * self.words] * self.captions] * len(clips)
        rows = []
        for streams, tokens in zip(clips, captions, strict=True):
            frames = len(streams[0].frames)
            parts = [
                np.reshape(part, (frames, -1))
                for stream in streams
                for part in (stream.frames, stream.crops, stream.geometry)
            ]
            words = np.asarray(tokens, np.float32).reshape(1, self.captions * self.words)
            rows.append(np.concatenate([*parts, np.broadcast_to(words, (frames, words.size))], axis=1))
        return torch.from_numpy(np.stack(rows, axis=1).astype(np.float32))

    def unpack(self, x: Tensor) -> CaptionInputs:
        """The reverse of `pack`.

        Raises:
            ValueError: if the input is not (T, B, P).
        """
        caption_width = self.captions * self.words
        width = self.branches * sum(self._parts) + caption_width
        if x.dim() != 3 or x.shape[2] != width:
            raise ValueError(f"expected an input (T, B, {width}), got {tuple(x.shape)}")
        steps, size = x.shape[:2]
        pixels = x[..., : width - caption_width]
        # (T, B, N P) to (N, T, B, P)
        by_branch = pixels.view(steps, size, self.branches, -1).permute(2, 0, 1, 3)
        frames, crops, geometry = by_branch.split(self._parts, 3)
        all_frames = frames.transpose(0, 1).reshape(steps, -1, self.channels, self.frame, self.frame)
        all_crops = crops.transpose(0, 1).reshape(
            steps, self.branches * size * self.objects, self.channels, self.crop, self.crop
        )
        shape = (self.branches, steps, size, self.objects, GEOMETRY_COLUMNS)
        return CaptionInputs(all_frames, all_crops, geometry.reshape(shape), self.unpack_captions(x))

    def unpack_captions(self, x: Tensor) -> Tensor:
        """The captions (B, R, L) of an input."""
        return x[0, :, -self.captions * self.words :].reshape(-1, self.captions, self.words).round().long()
