"""Measures CPU time, memory and temperature of the worker's board for its heartbeats."""

from __future__ import annotations

import os
import resource
from pathlib import Path

from neurofed.v1 import fleet_pb2

THERMAL_FOLDER = Path("/sys/class/thermal")
PROCESS_FOLDER = Path("/proc/self")
_PLAUSIBLE_C = (-40.0, 150.0)
"""Drivers without a reading report values far outside this range."""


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
        rss_bytes=_resident_bytes(process, usage.ru_maxrss * 1024),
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
