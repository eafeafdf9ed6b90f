"""Code that is imported on demand: plug-ins, which are found through entry points, and optional dependencies."""

from __future__ import annotations

import functools
import importlib
from collections.abc import Iterable, Mapping
from importlib.metadata import Distribution, EntryPoint
from typing import Any

from neuro_engine.entry_points import find_entry_points
from neuro_engine.extras import install_command
from neurofed.errors import ConfigError, UnknownNameError, nearest

WORKLOAD_GROUP = "neurofed.workloads"


def installed(group: str) -> Mapping[str, EntryPoint]:
    """The entry points of a group by name, in alphabetical order; none of them is imported."""
    return {point.name: point for point in sorted(find_entry_points(group), key=lambda p: p.name)}


def load(group: str, kind: str, name: str, wanted: type[Any], others: Iterable[str] = ()) -> Any:
    """Import the object of an entry point.

    Args:
        group: the entry-point group.
        kind: kind of plug-in, for error messages.
        name: name of the entry point.
        wanted: the class that the object must be an instance of.
        others: more valid names, for error messages.

    Raises:
        UnknownNameError: if no installed package has this name.
        ConfigError: if the object cannot be imported, or is not a `wanted`.
    """
    points = installed(group)
    if name not in points:
        raise UnknownNameError(f"unknown {kind} {name!r}: {nearest(name, [*others, *points])}")
    point = points[name]
    try:
        found = point.load()
    except (ImportError, AttributeError) as error:
        raise ConfigError(
            f"{kind} {name!r}: cannot import {point.value} ({error}): install its package again"
        ) from error
    if not isinstance(found, wanted):
        expected = f"{wanted.__module__}.{wanted.__name__}"
        raise ConfigError(
            f"{kind} {name!r}: expected {point.value} to be an instance of {expected}, got {type(found).__name__}"
        )
    return found


def find_workload(name: str) -> object | None:
    """An installed workload, for code that also reads the runs of other machines. None if it cannot be imported."""
    try:
        workload: object = load(WORKLOAD_GROUP, "workload", name, object)
    except ConfigError:
        return None
    return workload


def is_built_in_workload(name: str) -> bool:
    """Whether NeuroFed's own distribution declares the entry point of a workload."""
    point = installed(WORKLOAD_GROUP).get(name)
    return point is not None and point.dist is not None and _read_name(point.dist) == "neurofed"


@functools.lru_cache(maxsize=32)  # it parses the whole metadata, and each task asks
def _read_name(distribution: Distribution) -> str:
    return distribution.name


def import_extra(module: str, extra: str) -> Any:
    """Import a module of an optional dependency.

    Raises:
        ConfigError: if the extra is missing; the message has the command to install it.
    """
    try:
        return importlib.import_module(module)
    except ImportError as error:
        raise ConfigError(f"the extra `{extra}` is not installed ({error}): {install_command(extra)}") from None
