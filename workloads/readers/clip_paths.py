"""Paths for clips that are not a file of their own. `Video` opens them like any other video.

    talk.mp4#t=3,7.5            a time range, in seconds from the first frame, as in the address of a video on the web
    talk.mp4#t=3,7.5&delay=2    the same on the clock of a player, which shows the first frame at 2 s
    wave/take1#fps=25           a folder of frames
    monday#fps=25&t=3,7.5       a time range of such a folder

So each example has one path, which identifies it in caches, stored lists and messages.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

_NUMBER = r"([0-9]{1,9}(?:\.[0-9]+)?)"
_FRAGMENT = re.compile(rf"(?:fps={_NUMBER}&?)?(?:t={_NUMBER},{_NUMBER}(?:&delay={_NUMBER})?)?")


class TimeRange(NamedTuple):
    """A part of a video. The end is not included."""

    start_s: float
    end_s: float


class ClipPath(NamedTuple):
    """The parts of an example's path.

    Attributes:
        source: the file, or the folder of frames.
        frame_rate: frames per second of a folder; 0 for a file.
        time_range: None for the whole source.
        delay_s: the time of the first frame, on the clock of `time_range`.
    """

    source: str
    frame_rate: float = 0.0
    time_range: TimeRange | None = None
    delay_s: float = 0.0

    @classmethod
    def parse(cls, path: str | Path) -> ClipPath:
        """The inverse of `format`. An ordinary path is only a source, also if it has a `#`."""
        source, _, fragment = str(path).rpartition("#")
        if not source or not fragment or not (found := _FRAGMENT.fullmatch(fragment)):
            return cls(str(path))
        rate, start, end, delay = found.groups()
        return cls(source, float(rate or 0), TimeRange(float(start), float(end)) if end else None, float(delay or 0))

    def format(self) -> str:
        """The path."""
        parts = []
        if self.frame_rate:
            parts.append(f"fps={_format_number(self.frame_rate)}")
        if self.time_range:
            parts.append(f"t={','.join(map(_format_number, self.time_range))}")
        if self.time_range and self.delay_s:
            parts.append(f"delay={_format_number(self.delay_s)}")
        return f"{self.source}#{'&'.join(parts)}" if parts else self.source


def find_source(path: Path) -> Path:
    """The file or folder on the disk that has an example."""
    return Path(ClipPath.parse(path).source) if "#" in path.name else path


def _format_number(value: float) -> str:
    return f"{value:.6f}".rstrip("0").removesuffix(".")
