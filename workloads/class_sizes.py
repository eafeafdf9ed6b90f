"""When classes count as uneven, and the setting `class_sizes`, which tells the workers how uneven they are.

The sizes are always those of all workers together. One worker's classes say little about them.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from neurofed.errors import ConfigError

UNEVEN_RATIO: Final = 2
"""Classes are uneven if the largest has more than so many times the examples of the smallest.

Balancing gains little below it, and holding out examples can make small classes of equal size differ that much.
"""
EVEN: Final = "even"
"""The value of the setting that turns balancing off."""


def are_uneven(sizes: Sequence[float]) -> bool:
    """Whether classes of these sizes are balanced by a head refit. A class without examples does not count."""
    present = [size for size in sizes if size > 0]
    return bool(present) and max(present) > UNEVEN_RATIO * min(present)


def should_balance(sizes: Sequence[float], balanced: bool | None) -> bool:
    """`balanced`, or else what the sizes of the classes call for."""
    return are_uneven(sizes) if balanced is None else balanced


def format_class_sizes(counts: Sequence[int]) -> str:
    """The setting for these numbers of examples: fractions of the largest, or empty if the classes are even.

    A class without examples gets 1, so that it is not favoured.
    """
    if not are_uneven(counts):
        return ""
    return ",".join(f"{count / max(counts) or 1:.2g}" for count in counts)


def describe_sizes(classes: Sequence[str], sizes: Sequence[float]) -> str:
    """How the largest class compares with the smallest."""
    largest, smallest = classes[sizes.index(max(sizes))], classes[sizes.index(min(sizes))]
    return f"{largest!r} has about {max(sizes) / min(sizes):.0f} times as many examples as {smallest!r}"


def parse_class_sizes(text: str, classes: int | None = None) -> tuple[float, ...]:
    """The numbers in the setting; none if it is empty or `even`.

    Raises:
        ConfigError: if it is malformed, or is not for so many `classes`.
    """
    if text in ("", EVEN):
        return ()
    try:
        sizes = tuple(map(float, text.split(",")))
    except ValueError:
        sizes = ()
    if not sizes or not all(0 < size < math.inf for size in sizes):
        raise ConfigError(
            f"setting 'class_sizes': expected {EVEN}, or a number above 0 for each class, such as 180,9; got {text!r}"
        )
    if classes not in (None, len(sizes)):
        raise ConfigError(f"setting 'class_sizes': expected a number for each of the {classes} classes, got {text!r}")
    return sizes
