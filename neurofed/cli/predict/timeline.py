"""Prints the timeline of a long video while it is made, for `predict` and `caption`."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

import click

from neurofed import units
from neurofed.cli import numbers
from neurofed.system.terminal import escape_line, unprotect

if TYPE_CHECKING:
    from workloads.prediction import Prediction

window_option = click.option(
    "--window",
    "window_s",
    type=numbers.FloatRange(0.1, math.inf),
    metavar="SECONDS",
    help="Give each video a timeline of windows of this length; inf gives one answer for the whole video. Default: "
    "windows as long as the model's clips, for a camera and for videos that are more than three times as long. "
    "The presets fine-tuned, fused and kinetics cut these at their pauses instead, and report each action.",
)


def print_timeline(
    windows: Iterable[tuple[Prediction, str]], print_line: Callable[[Prediction, str], None], *, join: bool
) -> None:
    """Print each line as soon as it is complete. A terminal shows the progress below the lines.

    Args:
        windows: the predictions of one file, each with the path of its image or an empty text.
        print_line: prints one of them.
        join: whether neighbouring windows with the same answer are one line, which has the image of the first.
    """
    from workloads.prediction.timeline import join_windows

    progress = _ProgressLine()
    pending: tuple[Prediction, str] | None = None

    def flush() -> None:
        nonlocal pending
        line, pending = pending, None
        progress.clear()
        if line:
            print_line(*line)

    try:
        for window, picture in windows:
            if pending and (joined := join_windows(pending[0], window)):
                pending = joined, pending[1]
            else:
                flush()
                pending = window, picture
            if not join:
                flush()
            if window.end_s and window.video_s:
                progress.show(f"{_format_time(window.end_s)} of {_format_time(window.video_s)}")
    finally:  # also after Ctrl-C
        flush()


def format_answer(prediction: Prediction, top: int) -> str:
    """The `top` best classes with their confidence, or the caption."""
    if prediction.is_still and prediction.unknown:
        return "unknown (nothing moves)"
    best = ", ".join(f"{label} {units.percent(confidence)}" for label, confidence in prediction.scores[:top])
    return f"unknown (unlike the training data); nearest: {best}" if prediction.unknown else best or prediction.caption


def format_span(window: Prediction) -> str:
    """Start and end of a window, such as `0:58.0-1:04.5`. Empty for the prediction of a whole file."""
    if window.start_s is None or window.end_s is None:
        return ""
    return f"{_format_time(window.start_s)}-{_format_time(window.end_s)}"


def format_picture_suffix(window: Prediction) -> str:
    """What follows the video's name in the name of a window's image, so that the images sort by time."""
    return "" if window.start_s is None else f"-{window.start_s:08.2f}s"


def _format_time(time_s: float) -> str:
    minutes, tenths = divmod(round(10 * time_s), 600)
    whole = f"{minutes // 60}:{minutes % 60:02}" if minutes >= 60 else str(minutes)
    return f"{whole}:{tenths / 10:04.1f}"


class _ProgressLine:
    """The last line of a terminal. Unlike click's bar, it can make room for other lines."""

    def __init__(self) -> None:
        self._width = 0

    def show(self, text: str) -> None:
        if sys.stderr.isatty():
            text = escape_line(text)
            self._width = len(text)
            click.echo(f"\r{text}", file=unprotect(sys.stderr), nl=False)

    def clear(self) -> None:
        if self._width:
            click.echo(f"\r{' ' * self._width}\r", file=unprotect(sys.stderr), nl=False)
            self._width = 0
