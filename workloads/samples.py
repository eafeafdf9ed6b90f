"""Samples: a few images with captions that show what a model does with the test set.

A workload can publish samples by giving its task a method `samples`, see `ShowsSamples`.
"""

from __future__ import annotations

import functools
import io
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol, runtime_checkable

import numpy as np
from numpy.typing import NDArray

if TYPE_CHECKING:
    import torch

MAX_SAMPLES: Final = 8
MAX_PICTURE_BYTES: Final = 64_000
MAX_CAPTION_CHARS: Final = 200
_FRAME_MS = 250


@dataclass(frozen=True, slots=True)
class Sample:
    """An image with a caption.

    Attributes:
        caption: one line of text. Only the first `MAX_CAPTION_CHARS` characters are shown.
        picture: uint8. (H, W) is grey, (H, W, 3) is RGB, and (T, H, W, 3) is a video.
    """

    caption: str
    picture: NDArray[np.uint8]


@runtime_checkable
class ShowsSamples(Protocol):
    """An optional method of a task that publishes samples."""

    def samples(self, model: torch.nn.Module) -> Sequence[Sample]:
        """At most `MAX_SAMPLES` samples of the test set, the same ones at every call. The model must not change."""


def encoded(picture: NDArray[np.uint8]) -> tuple[str, bytes]:
    """Encode an image as a file. Returns the ending of its name, "png" or "webp" for a video, and the content.

    Raises:
        ValueError: if the shape or the type is not one of `Sample`.
    """
    return _encode_bytes(picture.tobytes(), picture.shape, picture.dtype.str)


@functools.lru_cache(MAX_SAMPLES)  # most workloads show the same images in each round
def _encode_bytes(content: bytes, shape: tuple[int, ...], dtype: str) -> tuple[str, bytes]:
    picture = np.frombuffer(content, dtype).reshape(shape)
    return ("webp", webp(picture)) if picture.ndim == 4 else ("png", png(picture))


def webp(film: NDArray[np.uint8]) -> bytes:
    """Encode a video (T, H, W, 3) as an animated WebP file, lossless and in an endless loop.

    Raises:
        ValueError: if the shape or the type is wrong.
    """
    from PIL import Image

    if film.dtype != np.uint8 or film.ndim != 4 or film.size == 0 or film.shape[3] != 3:
        raise ValueError(f"expected a video of uint8 (T, H, W, 3), got {film.dtype} {film.shape}")
    first, *others = (Image.fromarray(frame) for frame in film)
    content = io.BytesIO()
    first.save(content, "WEBP", save_all=True, append_images=others, duration=_FRAME_MS, loop=0, lossless=True)
    return content.getvalue()


def png(picture: NDArray[np.uint8]) -> bytes:
    """Encode an image as a PNG file.

    Args:
        picture: as in `Sample`, but not a video.

    Raises:
        ValueError: if the shape or the type is wrong.
    """
    from PIL import Image

    if picture.dtype != np.uint8 or picture.size == 0 or picture.shape[2:] not in ((), (3,)) or picture.ndim < 2:
        raise ValueError(f"expected an image of uint8 (H, W) or (H, W, 3), got {picture.dtype} {picture.shape}")
    content = io.BytesIO()
    Image.fromarray(picture).save(content, "PNG")  # `optimize` takes four times as long, and saves 2 %
    return content.getvalue()


def describe_prediction(true: str, predicted: str, probability: float) -> str:
    """The predicted class, its probability, and whether it is right."""
    verdict = "right" if predicted == true else f"wrong, it is {true}"
    return f"{predicted} at {100 * probability:.0f} %: {verdict}"
