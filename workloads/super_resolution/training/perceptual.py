"""Scores that need a trained network, such as LPIPS, CLIPIQA and MUSIQ, from the package pyiqa.

pyiqa is not one of our extras: its licence allows only noncommercial use, and it needs many large packages. If it is
installed and finds its weights, all its measures can be used under their own names.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Sequence

import numpy as np
import torch
from torch import Tensor

from neuro_engine.extras import pin_torch, pip_command
from neurofed.errors import ConfigError
from workloads.data.image_metrics import Image
from workloads.readers.images import to_bytes

ImageScorer = Callable[[Image, Image], dict[str, float]]
"""A function that scores an enlarged image against its original. Both are (H, W, 3), where white is 255."""


def score_nothing(_image: Image, _original: Image) -> dict[str, float]:
    """Returns no scores, and does not need pyiqa."""
    return {}


def load_pyiqa_scorer(names: Sequence[str]) -> ImageScorer:
    """Make a function that computes measures of pyiqa.

    Args:
        names: names of pyiqa, such as "lpips", "clipiqa" and "musiq".

    Returns:
        The function. Its scores have the names `pyiqa/NAME`.

    Raises:
        ConfigError: if pyiqa is not installed, does not have a measure, or finds no weights for it.
    """
    if not names:
        return score_nothing
    try:
        pyiqa = importlib.import_module("pyiqa")
    except ImportError as error:
        install = pip_command("pyiqa", pin_torch())
        raise ConfigError(f"measures of pyiqa need that package ({error}): run {install}") from None
    if unknown := sorted(set(names) - set(pyiqa.list_models())):
        raise ConfigError(f"pyiqa has no measure {unknown[0]!r}: `pyiqa -ls` lists all measures")
    metrics = {name: _load_metric(pyiqa.create_metric, name) for name in names}

    def score(image: Image, original: Image) -> dict[str, float]:
        pair = _to_tensor(image), _to_tensor(original)
        return {f"pyiqa/{name}": float(metric(*pair)) for name, metric in metrics.items()}

    return score


def _load_metric(create: Callable[..., Callable[[Tensor, Tensor], Tensor]], name: str) -> Callable[..., Tensor]:
    try:
        return create(name, device=torch.device("cpu"))
    except (OSError, ImportError) as error:
        raise ConfigError(f"pyiqa cannot load {name} or its weights: {error}") from None


def _to_tensor(image: Image) -> Tensor:
    """Convert an image to (1, 3, H, W), where white is 1."""
    pixels = torch.from_numpy(np.ascontiguousarray(to_bytes(image).transpose(2, 0, 1)))
    return pixels[None].float() / 255
