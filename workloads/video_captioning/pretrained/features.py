"""Turns the frames of a clip into what the trained network reads: descriptors of frames and regions, and their graphs.

All of it follows from the frozen backbone, so it is computed once for a clip and cached.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple, get_args

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from workloads.data.private.cached_reading import read_feature_input
from workloads.data.private.disk_cache import DiskCache
from workloads.readers.videos import Bytes
from workloads.video_captioning.clips.regions import Regions, describe_geometry, find_map_regions, pool_boxes
from workloads.video_captioning.datasets import FrameSampler
from workloads.video_captioning.graph import Floats
from workloads.video_captioning.layout import GEOMETRY_COLUMNS
from workloads.video_captioning.settings import Reading, Settings
from workloads.video_captioning.streams import link_regions

Features = NDArray[np.floating]
"""(T, P) in float16: the parts of `ClipInputs` of one clip, side by side."""
Embed = Callable[[Tensor], Tensor]
"""CLIP's attention pool, from the last maps (T, C, H, W) to embeddings (T, E)."""
CELLS = 2
"""Rows and columns of descriptors of a frame, and of a region."""
READINGS: tuple[Reading, ...] = get_args(Reading)
_FEATURES_VERSION = 1
"""Raise it when the same backbone and video give other features, so that caches are renewed."""


class ClipInputs(NamedTuple):
    """The features of B clips. Frames are in the order of the clip. Graphs are in the order of `READINGS`."""

    means: Tensor
    """(T, B, C): the root of each channel's mean number of spikes. The root keeps rare, strong channels in check."""
    descriptors: Tensor
    """(T, B, 1 + K, CELLS, CELLS, C): the same for the cells of the frame, and then of each region."""
    boxes: Tensor
    """(T, B, K, 4): the regions, as fractions of the frame's side. An absent one is zeros."""
    links: Tensor
    """(T, B, 3, K): the region of each trajectory."""
    geometry: Tensor
    """(T, B, 3, K, 8): `describe_geometry` of each trajectory, with steps in the direction of reading."""
    embeddings: Tensor
    """(T, B, E): CLIP's embedding of each frame. Without the setting `text_tower`, E is 0."""


def count_features(channels: int, objects: int, embedding_size: int = 0) -> int:
    """The number P of features of a frame."""
    return sum(map(math.prod, _list_shapes(channels, objects, embedding_size)))


def split_features(x: Tensor, channels: int, objects: int, embedding_size: int = 0) -> ClipInputs:
    """The parts of features (T, B, P)."""
    shapes = _list_shapes(channels, objects, embedding_size)
    parts = x.split([math.prod(shape) for shape in shapes], 2)
    return ClipInputs(*(part.unflatten(2, shape) for part, shape in zip(parts, shapes, strict=True)))


def _list_shapes(channels: int, objects: int, embedding_size: int) -> list[tuple[int, ...]]:
    descriptors, graphs = (1 + objects, CELLS, CELLS, channels), (len(READINGS), objects)
    return [(channels,), descriptors, (objects, 4), graphs, (*graphs, GEOMETRY_COLUMNS), (embedding_size,)]


def describe_maps(
    maps: Floats, known_regions: Regions | None, settings: Settings, embed: Embed | None = None
) -> Features:
    """The features of a clip from the backbone's last maps (T, C, H, W). Without known regions, the maps give them.

    `embed` is needed with the setting `text_tower`.
    """
    frames, size = len(maps), settings.size
    regions = known_regions or find_map_regions(maps, settings.objects, size)
    boxes = regions.boxes / np.float32(size)
    whole = np.broadcast_to(np.array([0, 0, 1, 1], np.float32), (frames, 1, 4))
    descriptors = np.sqrt(pool_boxes(maps, np.concatenate([whole, boxes], 1), CELLS))
    descriptors[:, 1:] *= regions.present[..., None, None, None]
    links = [link_regions(regions, descriptors[:, 1:].mean((2, 3)), reading, settings) for reading in READINGS]
    geometry = []
    for reading, graph in zip(READINGS, links, strict=True):
        step, linked = -1 if reading == "backward" else 1, regions.reorder(graph)
        geometry.append(describe_geometry(Regions(linked.boxes[::step], linked.present[::step]), size, size)[::step])
    parts = (np.sqrt(maps.mean((2, 3))), descriptors, boxes, np.stack(links).transpose(2, 0, 1), np.stack(geometry, 1))
    embeddings = [embed(torch.from_numpy(maps)).numpy()] if embed and settings.text_tower else []
    return np.concatenate([part.reshape(frames, -1) for part in (*parts, *embeddings)], 1).astype(np.float16)


def read_trajectories(inputs: ClipInputs, reading: Reading) -> Regions:
    """The regions of the first clip in the order of its trajectories, as fractions of a frame's side."""
    boxes = inputs.boxes[:, 0].numpy()
    return Regions(boxes, np.asarray(boxes.any(2))).reorder(
        inputs.links[:, 0, READINGS.index(reading)].long().numpy().T
    )


def stack_features(clips: Sequence[Features]) -> Tensor:
    """The features of clips as (T, B, P) float32."""
    return torch.from_numpy(np.stack(clips, 1)).float()


@dataclass(frozen=True, slots=True)
class FeatureReader:
    """Reads the features of a video file, for `OwnData.read`.

    Attributes:
        settings: settings of the task.
        digest: identifies the backbone.
        compute_maps: the backbone's last maps (T, C, H, W) for frames (T, S, S, 3).
        embed: see `describe_maps`.
    """

    settings: Settings
    digest: str
    compute_maps: Callable[[Bytes], Floats] = field(compare=False)
    embed: Embed | None = field(default=None, compare=False)
    _cache: DiskCache = field(default_factory=DiskCache.from_environment, init=False, compare=False)

    @property
    def cache_key(self) -> str:
        s = self.settings
        graph = (s.objects, s.link, s.weight_appearance, s.weight_iou, s.weight_area)
        kind = "caption features and embeddings" if s.text_tower else "caption features"
        return f"{FrameSampler.from_settings(s).cache_key} {kind} {_FEATURES_VERSION} {self.digest} {graph}"

    def read_frames(self, path: Path) -> Bytes:
        """The frames that the backbone sees. Errors are those of `Video`."""
        return read_feature_input(self._cache, path, FrameSampler.from_settings(self.settings))

    def __call__(self, path: Path) -> Features:
        """Errors are those of `Video`."""
        maps = self.compute_maps(self.read_frames(path))
        return describe_maps(maps, None, self.settings, self.embed)
