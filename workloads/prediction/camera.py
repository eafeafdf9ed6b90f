"""What a camera gives a model, and which of its answers are worth a label."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

from neurofed.errors import ConfigError, DataError
from workloads.data.camera.limits import MAX_WINDOW_S
from workloads.data.camera.snapshots import CLIP_ENDING, IMAGE_ENDING
from workloads.prediction import Prediction
from workloads.readers.answers import MIN_WINDOW_S
from workloads.readers.timeline import ASSUMED_CLIP_S
from workloads.traits import describe_settings

IMAGE_EVERY_S: Final = 1.0
_ENLARGES: Final = "this model enlarges images: a camera needs one that classifies or writes captions"


class ModelInput(NamedTuple):
    """The endings of the files that a model reads, and the length of its clips. Without a model, the reason."""

    endings: Collection[str] = ()
    clip_s: float | None = None
    missing_reason: str = ""
    finds_actions: bool = False
    """See `WindowInput`."""


def require_camera_model(settings: object, endings: Collection[str]) -> None:
    """Raise `ConfigError` unless a camera can use a model with these settings, which reads files of these endings."""
    if describe_settings(settings).enlarges_images:
        raise ConfigError(_ENLARGES)
    choose_window_s(ModelInput(endings), None)


def require_usable(prediction: Prediction) -> None:
    """Check a model's answer for a camera.

    Raises:
        ConfigError: if the model does not suit a camera.
        DataError: if it could not read the frame.
    """
    if prediction.error:
        raise DataError(prediction.error)
    if prediction.png:
        raise ConfigError(_ENLARGES)


def choose_window_s(model_input: ModelInput, given_s: float | None) -> float | None:
    """The length of the clips for a model, or None for images. Without a model, `--window` decides.

    Raises:
        ConfigError: if the model reads neither, or has no use for `--window`.
    """
    if model_input.missing_reason or (given_s and CLIP_ENDING in model_input.endings):
        return given_s
    if IMAGE_ENDING in model_input.endings:
        if given_s:
            raise ConfigError("--window: this model reads images, not clips; use --every-s for the time between them")
        return None
    if CLIP_ENDING in model_input.endings:
        return min(max(model_input.clip_s or ASSUMED_CLIP_S, MIN_WINDOW_S), MAX_WINDOW_S)
    raise ConfigError("this model reads neither images nor videos, so it cannot answer for a camera")


def needs_label(prediction: Prediction, below: float) -> bool:
    """Whether the input is unknown, or the best class is less confident than `below`. A caption has only warnings."""
    is_uncertain = prediction.confidence < below if prediction.scores else bool(prediction.warning)
    return is_uncertain or bool(prediction.unknown) or below >= 1
