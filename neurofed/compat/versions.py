"""Compares the version of NeuroFed that has stored a file with others."""

from __future__ import annotations

from neurofed.version import parse_minor


def is_older(version: str, other: tuple[int, int]) -> bool:
    """Whether a version of NeuroFed is known, and is before another major and minor one."""
    return () < parse_minor(version) < other


def is_earlier_default_timeout(version: str, round_timeout_s: float) -> bool:
    """Whether a stored run's time limit is no choice of its user: before 0.4, each run stored the default as 600 s."""
    return is_older(version, (0, 4)) and round_timeout_s == 600
