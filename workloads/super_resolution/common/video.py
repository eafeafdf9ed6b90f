"""Enlarges a video file, and models what each frame costs on a chip."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path

import torch

from neuro_engine.chip import Chip
from neuro_engine.network import SpikingNetwork
from neurofed.storage.files import replace_atomically
from neurofed.storage.modes import find_copy_mode
from workloads.data.image_origin import ImageOrigin
from workloads.prediction import VideoAnswer
from workloads.prediction.cost_table import CostTable, PredictionCost
from workloads.prediction.counted_network import CountedNetwork
from workloads.progress import Progress, ignore_progress
from workloads.readers.enlarging import enlarge_frame
from workloads.readers.enlarging_video import enlarge_video
from workloads.super_resolution.common.inference import Enlarger
from workloads.super_resolution.photos.images import Image


def upscale_video(
    network: SpikingNetwork,
    enlarger: Enlarger,
    source: Path,
    target: Path,
    chip: Chip,
    progress: Progress = ignore_progress,
    *,
    halve: bool = False,
    origin: ImageOrigin | None = None,
    denoise: bool | None = None,
) -> VideoAnswer:
    """Write the enlarged video, whole or not at all. `enlarger` runs `network`.

    The other arguments are those of `upscale_file`. Errors are those of `enlarge_video`, but with a `StorageError` if
    the result cannot be written.
    """
    enlarger = replace(enlarger, halve=halve)
    counted, costs = CountedNetwork(network), CostTable(chip)
    total = PredictionCost(0.0, 0.0)

    def enlarge(low: Image) -> Image:
        nonlocal total
        with torch.no_grad():
            large, trace = counted.run(lambda _: enlarge_frame(low, enlarger.factor, enlarger.iter_tiles))
        cost = costs.look_up(trace)
        total = PredictionCost(total.chip_s + cost.chip_s, total.energy_j + cost.energy_j)
        return large

    create_draft = partial(replace_atomically, target, find_copy_mode([source], target))
    tags = origin.encode_tags() if origin else {}
    video = enlarge_video(
        source, target, create_draft, enlarger.factor, enlarge, denoise=denoise, progress=progress, tags=tags
    )
    size = video.columns, video.rows
    return VideoAnswer(size, video.frames, video.computed_frames, *(x / video.frames for x in total))
