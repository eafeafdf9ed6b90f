"""Writes quantities with three significant digits and a decimal prefix."""

from __future__ import annotations

from typing import Final

_PREFIXES: Final = {-12: "p", -9: "n", -6: "µ", -3: "m", 0: "", 3: "k", 6: "M", 9: "G", 12: "T", 15: "P", 18: "E"}


def format_si(value: float, unit: str = "") -> str:
    """A finite quantity in its base unit, such as `1.23 MB` for `format_si(1_234_567, "B")`."""
    if value and not 1e-12 <= abs(value) < 1e21:
        return f"{value:.2e} {unit}".rstrip()
    mantissa, exponent = _round(value)
    power, prefix = choose_prefix(value)
    is_whole = power == 0 and float(value).is_integer()  # 12 bytes, not 12.0
    decimals = 0 if is_whole else max(0, 2 - (exponent - power))
    return f"{mantissa * 10.0 ** (exponent - power):.{decimals}f} {prefix}{unit}".rstrip()


def choose_prefix(value: float) -> tuple[int, str]:
    """The power of ten and its prefix for a finite value, such as `(-3, "m")` for 0.02."""
    _, exponent = _round(value)
    power = min(max(exponent - exponent % 3, min(_PREFIXES)), max(_PREFIXES))
    return power, _PREFIXES[power]


def _round(value: float) -> tuple[float, int]:
    """The mantissa with three digits, and the exponent. So 999.9 becomes "1.00 k" and not "1000"."""
    mantissa, _, exponent = f"{value:.2e}".partition("e")
    return float(mantissa), int(exponent)
