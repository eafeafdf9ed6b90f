"""Turns a clip and its regions into the input of each branch: the graph, the crops in its order, and the geometry."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from workloads.video_captioning.clips.regions import Regions, crops, geometry, looks, motion_blobs, shrunk, to_grey
from workloads.video_captioning.graph import Floats, Indices, Weights, trajectories
from workloads.video_captioning.layout import Stream
from workloads.video_captioning.settings import Reading, Settings


def regions_of(clip: Floats, given: Regions | None, settings: Settings) -> Regions:
    """The regions of a grey or RGB clip: the ones given with it, or regions that move."""
    if settings.regions == "given" and given is not None:
        return given
    return motion_blobs(to_grey(clip), settings.objects)


def links_of(regions: Regions, appearance: Floats, reading: Reading, settings: Settings) -> Indices:
    """The graph of one direction, (K, T), from the appearance of the regions. "unordered" keeps the regions' order."""
    frames, count = regions.present.shape
    if reading == "unordered":
        return np.tile(np.arange(count)[:, None], (1, frames))
    weights = Weights(settings.weight_appearance, settings.weight_iou, settings.weight_area)
    return trajectories(
        regions.boxes,
        regions.present,
        appearance,
        direction=reading,
        link=settings.link,
        weights=weights,
    )


def streams_of(clip: Floats, given: Regions | None, settings: Settings) -> list[Stream]:
    """The input of each branch for a clip.

    Args:
        clip: (T, H, W), or (T, H, W, 3) if the backbone takes RGB, in [0, 1].
        given: the clip's regions, if they are known.
        settings: settings of the task.

    Returns:
        One stream for each direction in the settings. A backward stream begins with the last frame.
    """
    seen, height, width = _resample(lambda plane: shrunk(plane, settings.seen), clip, settings), *clip.shape[1:3]
    frames = len(clip)
    if settings.order == "frames":
        nothing = np.zeros((frames, 0), np.float32)
        return [Stream(seen, nothing, nothing)]
    regions = regions_of(clip, given, settings)
    cut = _resample(lambda plane: crops(plane, regions, settings.crop), clip, settings)
    appearance, streams = looks(to_grey(clip), regions), []
    for reading in settings.directions:
        links = links_of(regions, appearance, reading, settings)
        order = np.arange(frames)[:: -1 if reading == "backward" else 1]
        linked = regions.linked(links)
        turned = Regions(linked.boxes[order], linked.present[order])
        streams.append(Stream(seen[order], cut[order[:, None], links.T[order]], geometry(turned, width, height)))
    return streams


def _resample(resample_plane: Callable[[Floats], Floats], clip: Floats, settings: Settings) -> Floats:
    """Apply a function of grey clips to each channel that the backbone takes. A grey clip fills all of them."""
    if settings.image_channels == 1:
        return resample_plane(clip)
    planes = [resample_plane(clip)] * 3 if clip.ndim == 3 else [resample_plane(clip[..., n]) for n in range(3)]
    return np.stack(planes, -3)
