"""How a trained image classifier reads files, and the samples that show it at work."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np
from torch import Tensor

from workloads.data.transforms import Pixels, as_tensor
from workloads.image_classification.settings import Settings
from workloads.own_data import KINDS, format_class_names
from workloads.prediction import FileInput, TensorInput
from workloads.readers.exported.inputs import ImageInput
from workloads.readers.squares import SquareReader
from workloads.samples import Sample

_FITS = {"crop": "cropped to a square at its centre", "pad": "padded with black to a square", "stretch": "stretched"}
_SAMPLES = 8
_SAMPLE_SIDE = 96
"""Least number of rows and columns of a published sample, in pixels."""


def describe_file_input(
    settings: Settings, classes: tuple[str, ...], encode: Callable[[Tensor], Tensor], scaling: str = ""
) -> FileInput:
    """The `FileInput` of a network whose input `encode` makes of images (B, S, S, 3). `scaling` says how, for NIR."""
    read = SquareReader.from_settings(settings)
    standalone = replace(settings, data="own", folder="", classes=format_class_names(classes))
    scaled = f"scaled to {settings.size}x{settings.size} with a box filter, or bilinearly if a side grows"
    fitted = f"{_FITS[settings.fit]}, and {scaled}"
    description = f"(N, rows, columns, 3): RGB from 0 to 255; each image {fitted}"
    encoded = scaling and f"at each step the image, {fitted}: {scaling}"
    shape, reader = (settings.size, settings.size, 3), ImageInput(settings.size, settings.fit)
    tensor = TensorInput("images", shape, description, "uint8", encode, encoded, reader=reader)
    return FileInput(
        classes, KINDS["images"], lambda path: encode(as_tensor(read(path)[None])), standalone, tensor=tensor
    )


def choose_samples(test_examples: int) -> list[int]:
    """The indices of the test images that the page shows, the same in each round."""
    return sorted(np.random.default_rng(0).permutation(test_examples)[:_SAMPLES].tolist())


def draw_samples(captions: Sequence[str], images: Sequence[Pixels]) -> list[Sample]:
    """Images (S, S, 3) with their captions. Small ones are enlarged."""
    zooms = [math.ceil(_SAMPLE_SIDE / len(image)) for image in images]
    rows = zip(captions, images, zooms, strict=True)
    return [Sample(text, image.repeat(zoom, 0).repeat(zoom, 1)) for text, image, zoom in rows]
