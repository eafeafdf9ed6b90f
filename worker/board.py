"""Measures CPU time, memory and temperature of the worker's board, and pauses training while it is too hot."""

from __future__ import annotations

import logging
import os
import resource
import sys
import time
from collections.abc import Callable
from pathlib import Path

from neurofed.v1 import fleet_pb2

THERMAL_FOLDER = Path("/sys/class/thermal")
PROCESS_FOLDER = Path("/proc/self")
_MAXRSS_UNIT_BYTES = 1 if sys.platform == "darwin" else 1024
_PLAUSIBLE_C = (-40.0, 150.0)
"""Drivers without a reading report values far outside this range."""
_LOG = logging.getLogger(__name__)
HYSTERESIS_C = 5.0
"""A pause ends when the board is this far below the limit. This avoids many short pauses."""
POLL_S = 0.5
"""Time between two temperature readings during a pause."""


def heartbeat(
    thermal: Path = THERMAL_FOLDER, process: Path = PROCESS_FOLDER, rested_s: float = 0.0
) -> fleet_pb2.Heartbeat:
    """Create a heartbeat with the current measurements.

    Args:
        thermal: Linux's folder of thermal zones.
        process: this process's folder in `/proc`.
        rested_s: total length of the pauses for cooling, in seconds.
    """
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return fleet_pb2.Heartbeat(
        cpu_s=usage.ru_utime + usage.ru_stime,
        rss_bytes=_resident_bytes(process, usage.ru_maxrss * _MAXRSS_UNIT_BYTES),
        temperature_c=temperature_c(thermal),
        rested_s=rested_s,
    )


def _resident_bytes(process: Path, peak_bytes: int) -> int:
    """Resident memory now, or `peak_bytes` if the system does not report it."""
    try:
        return int((process / "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except (OSError, ValueError, IndexError):
        return peak_bytes


def temperature_c(thermal: Path = THERMAL_FOLDER) -> float | None:
    """Temperature of the hottest thermal zone in degrees Celsius; None if no zone reports a plausible value."""
    found = []
    for zone in thermal.glob("thermal_zone*/temp"):
        try:
            found.append(int(zone.read_text()) / 1000)
        except (OSError, ValueError):  # a zone may be switched off
            continue
    low, high = _PLAUSIBLE_C
    return max((value for value in found if low <= value <= high), default=None)


class Cooling:
    """Pauses training while the board is too hot, before its processor slows down or switches off.

    Args:
        limit_c: training pauses if the hottest thermal zone is above this, in degrees Celsius; None: no limit.
        thermal: Linux's folder of thermal zones.
        sleep: function that waits for a number of seconds.

    Attributes:
        rested_s: total length of the pauses, in seconds. Heartbeats report it.
    """

    def __init__(
        self, limit_c: float | None, thermal: Path = THERMAL_FOLDER, sleep: Callable[[float], None] = time.sleep
    ) -> None:
        self._limit_c = limit_c
        self._thermal = thermal
        self._sleep = sleep
        self.rested_s = 0.0
        if limit_c is not None and temperature_c(thermal) is None:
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
        found_c = temperature_c(self._thermal)
        return found_c is not None and found_c > limit_c
