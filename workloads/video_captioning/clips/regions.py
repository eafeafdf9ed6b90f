"""Regions of frames: finding objects, cleaning up their boxes, and cutting out images.

Boxes are (..., 4): left, top, right and bottom in pixels. Right and bottom are excluded.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from workloads.video_captioning.graph import Floats, area, iou

Flags = NDArray[np.bool_]
_NMS_OVERLAP = 0.3
"""Boxes that overlap a better box by more than this are left out. The paper's authors do so with their detections."""
_APPEARANCE_SIDE = 8
"""Rows and columns of the small image that the graph uses as a region's appearance."""
_MIN_SIDE = 1.0
_REGION_COSINE = 0.6
"""Cells of a map belong to the region of a peak if their channels are at least so similar to the peak's."""


@dataclass(frozen=True, slots=True)
class Regions:
    """K regions in each of T frames. If a frame has fewer, the others are absent and their boxes are zeros."""

    boxes: Floats
    """(T, K, 4)."""
    present: Flags
    """(T, K)."""

    def reorder(self, links: NDArray[np.int64]) -> Regions:
        """The regions in the order of trajectories. `links` (K, T) has trajectory k's region in frame t."""
        frames = np.arange(len(self.boxes))[:, None]
        return Regions(self.boxes[frames, links.T], self.present[frames, links.T])


def suppress_overlaps(boxes: Floats, scores: Floats, overlap: float = _NMS_OVERLAP) -> NDArray[np.int64]:
    """Non-maximum suppression: the indices of the boxes (N, 4) to keep, best score first."""
    kept: list[int] = []
    for n in np.argsort(-scores, kind="stable"):
        if not kept or iou(boxes[kept], boxes[n]).max() <= overlap:
            kept.append(int(n))
    return np.array(kept, np.int64)


def clip_boxes(boxes: Floats, width: int, height: int) -> tuple[Floats, Flags]:
    """Cut boxes (..., 4) off at the frame's border. Also returns which boxes have at least one pixel left.

    Boxes that are outside the frame or not finite count as absent.
    """
    finite = np.asarray(np.isfinite(boxes).all(axis=-1, keepdims=True))
    ends = np.array([width, height, width, height], np.float32)
    cut = np.clip(np.where(finite, boxes, 0), 0, ends).astype(np.float32)
    wide = np.asarray(((cut[..., 2:] - cut[..., :2]) >= _MIN_SIDE).all(axis=-1, keepdims=True))
    kept = finite & wide
    return np.where(kept, cut, 0).astype(np.float32), kept[..., 0]


def collect_regions(frames: list[Floats], count: int, width: int, height: int) -> Regions:
    """Take the first K boxes of each frame's (N_t, 4), best first, as regions. Boxes outside the frame are left out."""
    boxes, present = np.zeros((len(frames), count, 4), np.float32), np.zeros((len(frames), count), np.bool_)
    for t, found in enumerate(frames):
        cut, kept = clip_boxes(np.asarray(found, np.float32).reshape(-1, 4), width, height)
        chosen = cut[kept][:count]
        boxes[t, : len(chosen)], present[t, : len(chosen)] = chosen, True
    return Regions(boxes, present)


def to_grey(clip: Floats) -> Floats:
    """The mean (T, H, W) of an RGB clip's channels. A grey clip stays as it is."""
    return clip.mean(3, dtype=np.float32) if clip.ndim == 4 else clip


def detect_moving_regions(clip: Floats, count: int, threshold: float = 0.1, min_pixels: int = 9) -> Regions:
    """Find regions that differ from the clip's background. The background is the median of the frames.

    An object that never moves is part of the background and is not found. Regions are connected components (diagonal
    neighbours count) of the pixels that differ, after gaps of one pixel are closed. The largest regions are taken.
    Regions that overlap a larger one are left out.

    Args:
        clip: frames (T, H, W) in [0, 1].
        count: number of regions K per frame.
        threshold: smallest difference from the background that counts.
        min_pixels: regions with fewer pixels are ignored as noise.
    """
    from scipy import ndimage  # type: ignore[import-untyped]

    differs = np.abs(clip - np.median(clip, axis=0)) > threshold
    neighbours = np.ones((3, 3), np.bool_)
    found: list[Floats] = []
    for mask in differs:
        parts, _ = ndimage.label(ndimage.binary_closing(mask, neighbours), neighbours)
        pixels = np.bincount(parts.ravel())[1:]
        slices = [s for s, n in zip(ndimage.find_objects(parts), pixels, strict=True) if n >= min_pixels]
        boxes = np.array([[c.start, r.start, c.stop, r.stop] for r, c in slices], np.float32).reshape(-1, 4)
        found.append(boxes[suppress_overlaps(boxes, area(boxes))])
    return collect_regions(found, count, clip.shape[2], clip.shape[1])


def find_map_regions(maps: Floats, count: int, size: int) -> Regions:
    """Find regions in a pretrained network's maps (T, C, H, W) of frames with `size` rows and columns.

    The strongest cell and the cells around it with similar channels are the first region. The strongest of the other
    cells begins the next one.
    """
    from scipy import ndimage

    height, width = maps.shape[2:]
    scale, found = np.array([size / width, size / height] * 2, np.float32), []
    for cells in maps.reshape(*maps.shape[:2], -1).astype(np.float64):  # sums of products of spikes are then exact
        products = cells.T @ cells
        lengths = np.sqrt(products.diagonal())
        free, boxes = lengths > 0, list[tuple[int, int, int, int]]()
        while free.any() and len(boxes) < count:
            peak = int(np.argmax(lengths * free))
            similar = free & (products[peak] >= _REGION_COSINE * lengths[peak] * lengths)
            parts = ndimage.label(similar.reshape(height, width), np.ones((3, 3)))[0]
            rows, columns = np.nonzero(inside := parts == parts.flat[peak])
            boxes.append((columns.min(), rows.min(), columns.max() + 1, rows.max() + 1))
            free &= ~inside.ravel()
        found.append(np.array(boxes, np.float32).reshape(-1, 4) * scale)
    return collect_regions(found, count, size, size)


def pool_boxes(maps: Floats, boxes: Floats, cells: int) -> Floats:
    """The means (T, K, cells, cells, C) of maps (T, C, H, W) in a grid over boxes (T, K, 4) with sides from 0 to 1."""

    def overlap(start: Floats, end: Floats, length: int) -> Floats:
        edges = length * (start[..., None] + (end - start)[..., None] * np.linspace(0, 1, cells + 1))
        covered = np.diff(np.clip(edges[..., None] - np.arange(length), 0, 1), axis=-2)
        shares: Floats = covered / np.maximum(covered.sum(-1, keepdims=True), 1e-9)
        return shares

    frames, channels, height, width = maps.shape
    rows, columns = overlap(boxes[..., 1], boxes[..., 3], height), overlap(boxes[..., 0], boxes[..., 2], width)
    weights = (rows[..., :, None, :, None] * columns[..., None, :, None, :]).reshape(frames, -1, height * width)
    pooled: Floats = (weights @ maps.reshape(frames, channels, -1).swapaxes(1, 2)).astype(np.float32)
    return pooled.reshape(*boxes.shape[:2], cells, cells, channels)


def crop_regions(clip: Floats, regions: Regions, size: int) -> Floats:
    """Cut out each region and resample it to `size` rows and columns: (T, K, size, size). Absent regions are black.

    Each new pixel is a weighted mean of the frame's pixels. The weight is a triangle as wide as the new pixel.
    """
    boxes = regions.boxes
    rows = _resampling_weights(boxes[..., 1], boxes[..., 3], clip.shape[1], size)
    columns = _resampling_weights(boxes[..., 0], boxes[..., 2], clip.shape[2], size)
    cut = rows @ clip[:, None] @ columns.swapaxes(-1, -2)
    shown: Floats = (cut * regions.present[..., None, None]).astype(np.float32)
    return shown


def resize_frames(clip: Floats, size: int) -> Floats:
    """Resample whole frames (T, H, W) to (T, size, size)."""
    frames, height, width = clip.shape
    whole = np.tile(np.array([0, 0, width, height], np.float32), (frames, 1, 1))
    return crop_regions(clip, Regions(whole, np.ones((frames, 1), np.bool_)), size)[:, 0]


def _resampling_weights(start: Floats, end: Floats, pixels: int, size: int) -> Floats:
    """Weights (..., size, pixels) that turn a line of pixels into `size` samples between `start` and `end`."""
    step = np.maximum(end - start, _MIN_SIDE)[..., None] / np.float32(size)
    centre = start[..., None] + step * (np.arange(size, dtype=np.float32) + np.float32(0.5))
    pixel = np.arange(pixels, dtype=np.float32) + np.float32(0.5)
    distance = np.abs(centre[..., None] - pixel) / np.maximum(step, 1)[..., None]
    weight: Floats = np.maximum(0, 1 - distance).astype(np.float32)
    total = weight.sum(-1, keepdims=True)
    normalised: Floats = np.divide(weight, total, out=np.zeros_like(weight), where=total > 0)
    return normalised


def describe_appearance(clip: Floats, regions: Regions) -> Floats:
    """The appearance of regions for the graph: small images minus their mean, (T, K, 64)."""
    patches = crop_regions(clip, regions, _APPEARANCE_SIDE).reshape(*regions.present.shape, -1)
    centred: Floats = (patches - patches.mean(-1, keepdims=True)).astype(np.float32)
    return centred


def describe_geometry(regions: Regions, width: int, height: int) -> Floats:
    """Position, size and movement of each region: (T, K, 8).

    Columns: centre x and y, width and height, step x and y since the frame before, length of the step, and 1 if the
    region is present. Widths and heights are fractions of the frame's sides; centres and steps are fractions of half a
    side. A step is 0 if the object is absent in one of the two frames.
    """
    sides = np.array([width, height], np.float32)
    low, high = regions.boxes[..., :2] / sides, regions.boxes[..., 2:] / sides
    centre, shown = low + high - 1, regions.present[..., None].astype(np.float32)
    step = np.zeros_like(centre)
    step[1:] = (centre[1:] - centre[:-1]) * shown[1:] * shown[:-1]
    length = np.linalg.norm(step, axis=-1, keepdims=True)
    return np.concatenate((centre * shown, (high - low) * shown, step, length, shown), axis=-1).astype(np.float32)
