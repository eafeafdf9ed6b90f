"""Finds two classes whose labels seem exchanged at a site.

A model that cannot tell two classes apart leans to one of them, or answers at random. It rarely takes each
for the other.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from neurofed.scoring.scores import Confusion
from neurofed.v1.control_pb2 import ExchangedClasses

_MIN_EXAMPLES: Final = 2
"""Of each class, so many examples must be taken for the other one."""
_SITES_SHOWN: Final = 5


def find_exchanged(confusion: Confusion) -> tuple[int, int] | None:
    """The indices of two classes, most of whose examples are taken for the other. Of several pairs, the largest."""
    moved = {
        cell: count
        for cell, count in confusion.mistakes
        if count >= _MIN_EXAMPLES and 2 * count > confusion.rows[cell[0]]
    }
    pairs = {(a, b): moved[a, b] + moved[b, a] for a, b in moved if a < b and (b, a) in moved}
    return max(pairs, key=pairs.__getitem__, default=None)


def describe_exchanged(found: Sequence[ExchangedClasses], sites: int) -> str:
    """The warning about some of `sites` sites. Empty if none is found."""
    if not found:
        return ""
    pair, count = Counter(tuple(one.classes) for one in found).most_common(1)[0]
    if pair and count > 1 and 2 * count >= sites:
        names = ", ".join([one.site for one in found if tuple(one.classes) == pair][:_SITES_SHOWN])
        return (
            f"The model takes {pair[0]!r} and {pair[1]!r} for each other at {count} of {sites} sites, such as {names}. "
            "It may have learned them exchanged: check these classes at all sites."
        )
    parts = [f"At {one.site}, {_name_classes(one.classes)} seem exchanged" for one in found[:_SITES_SHOWN]]
    more = f", and so do classes at {len(found) - _SITES_SHOWN} more sites" if len(found) > _SITES_SHOWN else ""
    return f"{'. '.join(parts)}{more}: the model takes most examples of each for the other."


def _name_classes(classes: Sequence[str]) -> str:
    return f"the classes {classes[0]!r} and {classes[1]!r}" if classes else "two classes"
