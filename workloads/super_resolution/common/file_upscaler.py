"""Gives `neurofed upscale` one object for a network's images and videos."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path

from neuro_engine.network import SpikingNetwork
from workloads.data.image_origin import ImageOrigin
from workloads.progress import Progress
from workloads.super_resolution.common.inference import Enlarger, upscale_file
from workloads.super_resolution.common.video import upscale_video
from workloads.super_resolution.photos.latent import BLOCK
from workloads.task import FileUpscaler


def build_file_upscaler(network: SpikingNetwork, enlarger: Enlarger, *, suits_onnx: bool = True) -> FileUpscaler:
    """What `neurofed upscale` needs of a network, which `enlarger` runs."""

    def enlarge(
        source: Path,
        target: Path,
        progress: Progress,
        halve: bool = False,
        origin: ImageOrigin | None = None,
        denoise: bool | None = None,
    ) -> tuple[int, int]:
        return upscale_file(replace(enlarger, progress=progress, halve=halve), source, target, origin, denoise)

    halving = partial(enlarge, halve=True) if enlarger.scale == BLOCK else None
    student, for_videos = network if suits_onnx else None, partial(upscale_video, network, enlarger)
    return FileUpscaler(enlarge, student, halving, records_origin=True, handles_noise=True, enlarge_video=for_videos)
