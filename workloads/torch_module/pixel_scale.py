"""Chooses one scale for all images with more than 8 bits, so that equal pixels stay equal on all clients."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from PIL import Image
from torch.utils._pytree import tree_leaves

from workloads.data.pil_inputs import choose_white, get_nominal_white, is_deep
from workloads.data.torch_datasets import spread_indices
from workloads.training.random_state import preserve_random_state

_SAMPLED_PARTS = 32
_SAMPLED_EXAMPLES = 16


class PixelScale:
    """The value of white in some Datasets. It reads their examples only when the first such image needs it."""

    def __init__(self, parts: Sequence[Any]) -> None:
        self._parts = parts
        self._white_by_kind: dict[str, float] = {}

    def find_white(self, image: Image.Image) -> float:
        """The value of white for this image, and for all others of its kind."""
        kind = _describe_kind(image)
        if kind not in self._white_by_kind:
            with preserve_random_state(0):  # transforms may draw random numbers
                self._white_by_kind[kind] = choose_white(self._sample_images(kind)) or get_nominal_white(image)
        return self._white_by_kind[kind]

    def list_notes(self) -> list[str]:
        """What the user must repeat for the trained module."""
        return [
            f"{kind} are divided by {white:g}: scale the trained module's inputs alike, or choose another scale in a "
            "transform of the Datasets"
            for kind, white in self._white_by_kind.items()
            if white != 1
        ]

    def _sample_images(self, kind: str) -> Iterator[Image.Image]:
        for number in spread_indices(len(self._parts), _SAMPLED_PARTS):
            part = self._parts[number]
            for index in spread_indices(len(part), _SAMPLED_EXAMPLES):
                images = filter(is_deep, tree_leaves(part[index]))
                yield from (image for image in images if _describe_kind(image) == kind)


def _describe_kind(image: Image.Image) -> str:
    return "floating-point images" if image.mode == "F" else "images with more than 8 bits"
