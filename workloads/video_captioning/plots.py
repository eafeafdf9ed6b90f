"""Plots of a clip with its trajectories, and of the attention of each word to the objects."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from workloads.video_captioning.clips.regions import Regions, describe_appearance, to_grey
from workloads.video_captioning.graph import Floats
from workloads.video_captioning.settings import Settings
from workloads.video_captioning.streams import link_regions

COLOURS = np.array(
    [[230, 90, 60], [80, 200, 90], [90, 140, 255], [240, 210, 70], [210, 110, 230], [80, 220, 220]], np.uint8
)
"""Colours of the trajectories. They repeat after the last one."""
_CELL = 6
_GREY = 96
_SHOWN_FRAMES = 8


def plot_trajectories(
    clip: Floats, regions: Regions, settings: Settings, attention: Floats, branch: int
) -> NDArray[np.uint8]:
    """Draw the frames of a clip side by side with a box for each trajectory. Below, each word has a column of cells.

    A cell has the colour of its trajectory. The brighter it is, the more the word attends to that object.

    Args:
        clip: grey or RGB, in [0, 1]. It is drawn in grey, so that the boxes stand out.
        regions: regions of the clip.
        settings: settings of the task.
        attention: (L, K) for L words and K trajectories; (L, 0) without objects.
        branch: number of the branch whose trajectories are drawn.
    """
    if settings.order == "frames":
        return draw_trajectories(clip, None, attention)
    links = link_regions(regions, describe_appearance(to_grey(clip), regions), settings.directions[branch], settings)
    return draw_trajectories(clip, regions.reorder(links), attention)


def draw_trajectories(clip: Floats, linked: Regions | None, attention: Floats) -> NDArray[np.uint8]:
    """`plot_trajectories` for regions that are in the order of their trajectories."""
    video = np.repeat((np.clip(to_grey(clip), 0, 1) * 255).astype(np.uint8)[..., None], 3, axis=3)
    if linked is not None:
        for frame, boxes, present in zip(video, linked.boxes, linked.present, strict=True):
            for k in np.flatnonzero(present):
                _draw_box(frame, boxes[k], COLOURS[k % len(COLOURS)])
    chosen = video[np.linspace(0, len(video) - 1, min(_SHOWN_FRAMES, len(video))).round().astype(int)]
    framed = np.pad(chosen, ((0, 0), (0, 0), (0, 1), (0, 0)), constant_values=_GREY)
    return _stack_vertically(np.hstack(list(framed)), _draw_attention(attention))


def _draw_box(frame: NDArray[np.uint8], box: Floats, colour: NDArray[np.uint8]) -> None:
    height, width = frame.shape[:2]
    left, right = (int(np.clip(x, 0, width - 1)) for x in (box[0], box[2] - 1))
    top, bottom = (int(np.clip(y, 0, height - 1)) for y in (box[1], box[3] - 1))
    frame[[top, bottom], left : right + 1] = colour
    frame[top : bottom + 1, [left, right]] = colour


def _draw_attention(attention: Floats) -> NDArray[np.uint8]:
    words, objects = attention.shape
    colours = COLOURS[np.arange(objects) % len(COLOURS)]
    cells = (attention.T[..., None] * colours[:, None]).astype(np.uint8)
    return np.repeat(np.repeat(cells, _CELL, axis=0), _CELL, axis=1).reshape(objects * _CELL, words * _CELL, 3)


def _stack_vertically(video: NDArray[np.uint8], cells: NDArray[np.uint8]) -> NDArray[np.uint8]:
    if not cells.size:
        return video
    width = max(video.shape[1], cells.shape[1])
    padded = [np.pad(part, ((0, 1), (0, width - part.shape[1]), (0, 0))) for part in (video, cells)]
    return np.vstack(padded)
