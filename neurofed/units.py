"""Numbers as readable text: three significant digits and a unit prefix."""

from __future__ import annotations

import math
from typing import Final

from neuro_engine.units import format_si

MISSING: Final = "–"
"""Text for a missing number."""


def si(value: float | None, unit: str = "") -> str:
    """A quantity with a decimal prefix.

    Args:
        value: the quantity in its base unit; None if it is missing.
        unit: the base unit.

    Returns:
        For example `1.23 MB` for `si(1_234_567, "B")`.
    """
    if value is None or not math.isfinite(value):
        return MISSING
    return format_si(value, unit)


def data(value: float | None) -> str:
    """An amount of data: `si(value, "B")`."""
    return si(value, "B")


def energy(value: float | None) -> str:
    """An energy: `si(value, "J")`."""
    return si(value, "J")


def count(value: float | None) -> str:
    """A number of things, such as cycles: `12.3 M`."""
    return si(value)


def duration(value: float | None) -> str:
    """A time span given in seconds: `85.0 ms`, `12.3 s`, `2 min 05 s`, `1 h 02 min`."""
    if value is None or not math.isfinite(value) or value < 59.95:
        return si(value, "s")
    minutes, seconds = divmod(round(value), 60)
    if minutes < 60:
        return f"{minutes} min {seconds:02d} s"
    return f"{minutes // 60} h {minutes % 60:02d} min"


def percent(value: float | None) -> str:
    """A fraction in percent: `91.2 %`."""
    if value is None or not math.isfinite(value):
        return MISSING
    return f"{100 * value:.1f} %" if abs(value) < 10 else f"{100 * value:.3g} %"


def number(value: float | None) -> str:
    """A plain number, such as a loss: `0.312`."""
    if value is None or not math.isfinite(value):
        return MISSING
    if value and abs(value) < 0.001:
        return f"{value:.1e}"
    if value and abs(value) < 0.01:  # an upscaler's squared error is of this size
        return f"{value:.4f}"
    return f"{value:.3f}" if abs(value) < 10 else f"{value:.4g}"


def format_quantity(count: int, noun: str) -> str:
    """A number with a regular noun, such as "1 worker" or "3 workers"."""
    return f"1 {noun}" if count == 1 else f"{count} {noun}s"
