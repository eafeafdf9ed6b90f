"""Turns a clip and its regions into the input of each branch: the graph, the crops in its order, and the geometry."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from workloads.video_captioning.clips.regions import (
    Regions,
    crop_regions,
    describe_appearance,
    describe_geometry,
    detect_moving_regions,
    resize_frames,
    to_grey,
)
from workloads.video_captioning.graph import Floats, Indices, SimilarityWeights, link_trajectories
from workloads.video_captioning.layout import BranchInput
from workloads.video_captioning.settings import Reading, Settings


def find_regions(clip: Floats, known_regions: Regions | None, settings: Settings) -> Regions:
    """The regions of a grey or RGB clip: the ones given with it, or regions that move."""
    if settings.regions == "given" and known_regions is not None:
        return known_regions
    return detect_moving_regions(to_grey(clip), settings.objects)


def link_regions(regions: Regions, appearance: Floats, reading: Reading, settings: Settings) -> Indices:
    """The graph of one direction, (K, T), from the appearance of the regions. "unordered" keeps the regions' order."""
    frames, count = regions.present.shape
    if reading == "unordered":
        return np.tile(np.arange(count)[:, None], (1, frames))
    weights = SimilarityWeights(settings.weight_appearance, settings.weight_iou, settings.weight_area)
    return link_trajectories(
        regions.boxes,
        regions.present,
        appearance,
        direction=reading,
        link=settings.link,
        weights=weights,
    )


def build_branch_inputs(clip: Floats, known_regions: Regions | None, settings: Settings) -> list[BranchInput]:
    """The input of each branch for a clip.

    Args:
        clip: (T, H, W), or (T, H, W, 3) if the backbone takes RGB, in [0, 1].
        known_regions: the clip's regions, if they are known.
        settings: settings of the task.

    Returns:
        One stream for each direction in the settings. A backward stream begins with the last frame.
    """
    resampled = _resample(lambda plane: resize_frames(plane, settings.seen), clip, settings)
    height, width = clip.shape[1:3]
    frames = len(clip)
    if settings.order == "frames":
        empty = np.zeros((frames, 0), np.float32)
        return [BranchInput(resampled, empty, empty)]
    regions = find_regions(clip, known_regions, settings)
    cropped = _resample(lambda plane: crop_regions(plane, regions, settings.crop), clip, settings)
    appearance, streams = describe_appearance(to_grey(clip), regions), []
    for reading in settings.directions:
        links = link_regions(regions, appearance, reading, settings)
        order = np.arange(frames)[:: -1 if reading == "backward" else 1]
        linked = regions.reorder(links)
        ordered = Regions(linked.boxes[order], linked.present[order])
        geometry = describe_geometry(ordered, width, height)
        streams.append(BranchInput(resampled[order], cropped[order[:, None], links.T[order]], geometry))
    return streams


def _resample(resample_plane: Callable[[Floats], Floats], clip: Floats, settings: Settings) -> Floats:
    """Apply a function of grey clips to each channel that the backbone takes. A grey clip fills all of them."""
    if settings.image_channels == 1:
        return resample_plane(clip)
    planes = [resample_plane(clip)] * 3 if clip.ndim == 3 else [resample_plane(clip[..., n]) for n in range(3)]
    return np.stack(planes, -3)
