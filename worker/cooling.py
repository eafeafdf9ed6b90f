"""Pauses training while the board is too hot, before its processor slows down or switches off."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from pathlib import Path

from worker import board

_LOG = logging.getLogger(__name__)
HYSTERESIS_C = 5.0
"""A pause ends when the board is this far below the limit. This avoids many short pauses."""
POLL_S = 0.5
"""Time between two temperature readings during a pause."""


class Cooling:
    """Pauses the training of one worker while its board is too hot.

    Args:
        limit_c: training pauses if the hottest thermal zone is above this, in degrees Celsius; None: no limit.
        thermal: Linux's folder of thermal zones.
        sleep: function that waits for a number of seconds.

    Attributes:
        rested_s: total length of the pauses, in seconds. Heartbeats report it.
    """

    def __init__(
        self, limit_c: float | None, thermal: Path = board.THERMAL_FOLDER, sleep: Callable[[float], None] = time.sleep
    ) -> None:
        self._limit_c, self._thermal, self._sleep = limit_c, thermal, sleep
        self.rested_s = 0.0
        if limit_c is not None and board.temperature_c(thermal) is None:
            _LOG.warning("no zone in %s reports a temperature: training will not pause above %g °C", thermal, limit_c)

    def rest(self, wanted: Callable[[], bool] = lambda: True) -> None:
        """Wait until the board is cool enough. Heartbeats continue, and the round's deadline still applies.

        Args:
            wanted: called before each reading; if it returns False, the pause ends.
        """
        if self._limit_c is None or not self.too_hot:
            return
        _LOG.warning("the board is above %g °C: training pauses", self._limit_c)
        while wanted() and self._is_above(self._limit_c - HYSTERESIS_C):
            self._sleep(POLL_S)
            self.rested_s += POLL_S
        _LOG.info("training continues; all pauses so far took %.1f s", self.rested_s)

    @property
    def too_hot(self) -> bool:
        """Whether training would pause now."""
        return self._limit_c is not None and self._is_above(self._limit_c)

    def _is_above(self, limit_c: float) -> bool:
        found_c = board.temperature_c(self._thermal)
        return found_c is not None and found_c > limit_c
