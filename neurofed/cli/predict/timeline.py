"""Prints the timeline of a long video while it is made, for `predict` and `caption`."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

import click

from neurofed.cli import numbers
from neurofed.system.terminal import escape_line, unprotect
from workloads.readers.answers import format_time, join_windows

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
                progress.show(f"{format_time(window.end_s)} of {format_time(window.video_s)}")
    finally:  # also after Ctrl-C
        flush()


def format_picture_suffix(window: Prediction) -> str:
    """What follows the video's name in the name of a window's image, so that the images sort by time."""
    return "" if window.start_s is None else f"-{window.start_s:08.2f}s"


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
