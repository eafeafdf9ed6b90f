"""Code that is imported on demand: plug-ins, which are found through entry points, and optional dependencies."""

from __future__ import annotations

import functools
import importlib
import sys
import time
from collections.abc import Iterable, Mapping
from importlib.metadata import Distribution, EntryPoint
from typing import TYPE_CHECKING, Any, NamedTuple

from neuro_engine.entry_points import find_entry_points
from neuro_engine.extras import install_command
from neurofed.errors import ConfigError, UnknownNameError, nearest
from neurofed.plugin_source import Source, find_source_files, get_top_level_name, read_source

if TYPE_CHECKING:
    from neurofed.v1.fleet_pb2 import PluginCode

WORKLOAD_GROUP = "neurofed.workloads"
_STARTED_NS = time.time_ns()


class _Import(NamedTuple):
    """The code that a top-level package had at its import. Python keeps that code until it ends, or reloads it.

    Attributes:
        version: of its distribution.
        source: its files when `load` first saw the package.
        spec: its module's `__spec__`, which a reload replaces.
        is_certain: False if the user had imported it before, and may have edited it in between.
    """

    version: str
    source: Source
    spec: object = None
    is_certain: bool = True


_IMPORTED: dict[str, _Import] = {}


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
    package = get_top_level_name(point)
    code = None if _is_built_in(point) or _is_imported(point) else _read_code(point)
    if code and package in sys.modules:
        files = find_source_files(point).values()
        code = code._replace(is_certain=all(file.stat().st_mtime_ns < _STARTED_NS for file in files))
    try:
        found = point.load()
    except (ImportError, AttributeError) as error:
        raise ConfigError(
            f"{kind} {name!r}: cannot import {point.value} ({error}): install its package again"
        ) from error
    except SystemExit as end:
        raise ConfigError(
            f"{kind} {name!r}: importing {point.value} calls sys.exit({end.code!r}): remove that"
        ) from end
    if code:
        _IMPORTED[package] = code._replace(spec=sys.modules[package].__spec__)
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
    return point is not None and _is_built_in(point)


def describe_code(group: str, name: str) -> PluginCode | None:
    """The code that this process has of a plug-in, or would import. None if it is built in, or cannot be found."""
    from neurofed.v1.fleet_pb2 import PluginCode  # `--help` does without protobuf

    point = installed(group).get(name)
    if point is None or point.dist is None or _is_built_in(point):
        return None
    on_disk = _read_code(point)
    version, source, *_ = _IMPORTED[get_top_level_name(point)] if _is_imported(point) else on_disk
    if not (sha256 := source.digest):
        return None
    package, is_edited = _read_name(point.dist), sha256 != on_disk.source.digest
    return PluginCode(name=name, package=package, version=version, sha256=sha256, is_edited=is_edited)


def get_imported_source(point: EntryPoint) -> Source | None:
    """The files of a plug-in as `load` has imported them. None if it is built in, or was not imported."""
    return _IMPORTED[get_top_level_name(point)].source if _is_imported(point) else None


def may_have_other_code(point: EntryPoint) -> bool:
    """Whether the user's own import of a plug-in, as in a notebook, may have run other code than is recorded."""
    return _is_imported(point) and not _IMPORTED[get_top_level_name(point)].is_certain


def has_code(group: str, name: str, stored_sha256: str) -> bool:
    """Whether this process has the code of a plug-in that a run of any version has stored the digest of."""
    code = describe_code(group, name)
    if code is None:
        return False
    if code.sha256 == stored_sha256:
        return True
    return not code.is_edited and read_source(installed(group)[name]).text_digest == stored_sha256


def describe_workloads() -> list[PluginCode]:
    """`describe_code` for each workload that has a result."""
    return list(filter(None, (describe_code(WORKLOAD_GROUP, name) for name in installed(WORKLOAD_GROUP))))


def _is_built_in(point: EntryPoint) -> bool:
    return point.dist is not None and _read_name(point.dist) == "neurofed"


def _is_imported(point: EntryPoint) -> bool:
    name = get_top_level_name(point)
    return name in _IMPORTED and name in sys.modules and sys.modules[name].__spec__ is _IMPORTED[name].spec


def _read_code(point: EntryPoint) -> _Import:
    return _Import(_read_version(point.dist) if point.dist else "", read_source(point))


@functools.lru_cache(maxsize=32)
def _read_version(distribution: Distribution) -> str:
    return distribution.version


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
