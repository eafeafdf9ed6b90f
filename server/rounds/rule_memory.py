"""The part of an aggregation rule's memory that a run keeps when it goes back to an older model."""

from __future__ import annotations

from typing import Final

from server.aggregation.base import Memory

ROUNDS_KEY: Final = "privacy/rounds"
"""In a rule's memory: the number of rounds that have spent privacy."""


def roll_back_memory(older: Memory, newest: Memory) -> Memory:
    """A rule's memory when a run goes back to an older model. The rounds since then have still spent privacy."""
    return {**older, ROUNDS_KEY: newest[ROUNDS_KEY]} if ROUNDS_KEY in newest else older
