"""A model's answer for a file, and its line of text. `neurofed predict` and an export's `predict.py` share them."""

from __future__ import annotations

import base64
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

MIN_WINDOW_S: Final = 0.1
"""The shortest window of a video that can get an answer."""
DEFAULT_TOP: Final = 5
"""Number of classes in a line."""
UNKNOWN_ABOVE: Final = 1.0
"""An example is unknown if its `unknown_score` is higher."""
STILL_WARNING: Final = "nothing moves, so the model has no action to classify"
"""The warning of an answer begins with this if the video or window is still."""
STILL_UNKNOWN_SCORE: Final = 2 * UNKNOWN_ABOVE
"""The score of a window of which the reader has left nothing. All classes then have the same confidence."""


@dataclass(frozen=True, slots=True)
class Prediction:
    """The classes of a file or of a window of a video, its caption, or the enlarged image.

    Attributes:
        file: the file.
        scores: each class with its confidence from 0 to 1, the best class first. Empty if the file cannot be read.
        error: why the file cannot be read; otherwise empty.
        chip_s: time that the chip needs, in seconds, modelled.
        energy_j: energy of the chip and its DRAM, in joules, modelled.
        caption: the caption, if the model writes captions.
        png: the image as the bytes of a PNG file, if the model enlarges images or was asked for its attention.
        warning: why the answer should not be trusted; otherwise empty.
        unknown_score: the file's distance from the training data, relative to the threshold of `unknown`. None if the
            model has no statistics of its training data.
        start_s: start of the window, in seconds from the first frame. None if the answer is for the whole file.
        end_s: its end, where the next window starts.
        video_s: length of the video that has this window.
        enlarged_video: the file that an upscaler has written for a video. Time and energy are those of a mean frame.
    """

    file: Path
    scores: tuple[tuple[str, float], ...]
    error: str = ""
    chip_s: float = 0.0
    energy_j: float = 0.0
    caption: str = ""
    png: bytes = field(default=b"", repr=False)
    warning: str = ""
    unknown_score: float | None = None
    start_s: float | None = None
    end_s: float | None = None
    video_s: float | None = None
    enlarged_video: Path | None = None

    @property
    def unknown(self) -> bool | None:
        """Whether the file is unlike the training data, so that `label` says little. None if the model cannot tell."""
        return None if self.unknown_score is None else self.unknown_score > UNKNOWN_ABOVE

    @property
    def is_still(self) -> bool:
        """Whether a model that looks for movement has found none."""
        return self.warning.startswith(STILL_WARNING)

    @property
    def label(self) -> str:
        """The best class; empty if the file cannot be read."""
        return self.scores[0][0] if self.scores else ""

    @property
    def confidence(self) -> float:
        """Confidence of the best class, from 0 to 1."""
        return self.scores[0][1] if self.scores else 0.0

    def view(self, chip: str, top: int = 1) -> dict[str, Any]:
        """The prediction for JSON: classes, caption or image (in base64), and what the chip needs; or the error.

        Args:
            chip: name of the chip.
            top: number of classes.
        """
        if self.error:
            return {"error": self.error}
        fields: dict[str, Any] = {"png": base64.b64encode(self.png).decode()} if self.png else {"caption": self.caption}
        if self.enlarged_video:
            fields = {"video": str(self.enlarged_video)}
        if self.scores:
            fields = {
                "classes": [{"class": label, "confidence": confidence} for label, confidence in self.scores[:top]]
            }
        if self.unknown_score is not None:
            fields |= {"unknown": self.unknown, "unknown_score": self.unknown_score}
        if self.warning:
            fields["warning"] = self.warning
        if self.start_s is not None and self.end_s is not None:
            fields = {"start_s": round(self.start_s, 3), "end_s": round(self.end_s, 3), **fields}
        return {**fields, "modelled": {"chip": chip, "time_s": self.chip_s, "energy_j": self.energy_j}}


def join_windows(first: Prediction, second: Prediction) -> Prediction | None:
    """Two neighbouring windows as one, or None if their answers differ or a pause lies between them.

    Confidences are means over time, and costs are sums. All unknown windows have the same answer.
    """
    if first.start_s is None or second.start_s is None or second.end_s is None or first.unknown != second.unknown:
        return None
    if first.end_s != second.start_s or first.is_still != second.is_still:
        return None
    if first.caption != second.caption or (first.label != second.label and not first.unknown):
        return None
    share = (second.end_s - second.start_s) / (second.end_s - first.start_s)

    def average(before: float, after: float) -> float:
        return before + share * (after - before)

    confidences = dict(second.scores)
    scores = [(label, average(confidence, confidences[label])) for label, confidence in first.scores]
    return replace(
        first,
        scores=tuple(sorted(scores, key=lambda score: -score[1])),
        chip_s=first.chip_s + second.chip_s,
        energy_j=first.energy_j + second.energy_j,
        warning=first.warning or second.warning,
        unknown_score=first.unknown_score and average(first.unknown_score, second.unknown_score or 0.0),
        end_s=second.end_s,
    )


def format_line(prediction: Prediction, text: str) -> str:
    """A text about a prediction, after its file and the times of its window."""
    span = format_span(prediction)
    return f"{prediction.file} {span}: {text}" if span else f"{prediction.file}: {text}"


def format_answer(prediction: Prediction, top: int) -> str:
    """The `top` best classes with their confidence, or the caption."""
    if prediction.is_still and prediction.unknown:
        return "unknown (nothing moves)"
    best = ", ".join(f"{label} {100 * confidence:.1f} %" for label, confidence in prediction.scores[:top])
    return f"unknown (unlike the training data); nearest: {best}" if prediction.unknown else best or prediction.caption


def format_span(window: Prediction) -> str:
    """Start and end of a window, such as `0:58.0-1:04.5`. Empty for the prediction of a whole file."""
    if window.start_s is None or window.end_s is None:
        return ""
    return f"{format_time(window.start_s)}-{format_time(window.end_s)}"


def format_time(time_s: float) -> str:
    """A time as a player shows it, such as `1:04.5`."""
    minutes, tenths = divmod(round(10 * time_s), 600)
    whole = f"{minutes // 60}:{minutes % 60:02}" if minutes >= 60 else str(minutes)
    return f"{whole}:{tenths / 10:04.1f}"
