"""The hours of the day in which a board may start to train (`--hours`), by its local time."""

from __future__ import annotations

import datetime as dt
import re
from dataclasses import dataclass

from neurofed.errors import ConfigError

_TIME = r"(?:[01]?\d|2[0-3])(?::[0-5]\d)?|24(?::00)?"
_SPAN = re.compile(rf"\s*({_TIME})-({_TIME})\s*", re.ASCII)


@dataclass(frozen=True, slots=True)
class TrainingHours:
    """Spans of a day, each from a minute up to another. A span may pass midnight. No span means the whole day."""

    spans: tuple[tuple[int, int], ...] = ()

    @classmethod
    def parse(cls, text: str) -> TrainingHours:
        """Read spans such as `22:00-06:00,12-13`.

        Raises:
            ConfigError: if a span is malformed or empty.
        """
        spans = []
        if text:
            for span in text.split(","):
                found = _SPAN.fullmatch(span)
                if not found or _parse_minute(found[1]) % (24 * 60) == _parse_minute(found[2]):
                    raise ConfigError(f"--hours: {span!r} is not a time span; write it like 22:00-06:00,12-13")
                spans.append((_parse_minute(found[1]), _parse_minute(found[2])))
        return cls(tuple(spans))

    def allow(self, now: dt.time) -> bool:
        """Whether a time is in one of the spans."""
        minute = 60 * now.hour + now.minute
        inside = (start <= minute < end if start < end else not end <= minute < start for start, end in self.spans)
        return not self.spans or any(inside)


def _parse_minute(text: str) -> int:
    hour, _, minute = text.partition(":")
    return 60 * int(hour) + int(minute or 0)
