"""Declares which classes of torch modules are NeuroFed's own.

A subclass does not inherit the mark, because a user's forward method may compute anything.
"""

from __future__ import annotations

from typing import TypeVar

_Class = TypeVar("_Class", bound=type)
_ENGINE_CLASSES: set[type] = set()
_WORKLOAD_CLASSES: set[type] = set()


def mark_engine_module(kind: _Class) -> _Class:
    """Class decorator for the modules of `neuro_engine`. They take all time steps at once."""
    _ENGINE_CLASSES.add(kind)
    return kind


def mark_workload_module(kind: _Class) -> _Class:
    """Class decorator for the modules of built-in workloads. These name the host's work themselves."""
    _WORKLOAD_CLASSES.add(kind)
    return kind


def is_engine_module(module: object) -> bool:
    """Whether the module's own class has `mark_engine_module`."""
    return type(module) in _ENGINE_CLASSES


def is_workload_module(module: object) -> bool:
    """Whether the module's own class has `mark_workload_module`."""
    return type(module) in _WORKLOAD_CLASSES
