"""Finds the source files of a plug-in, and their digest. It is the same for a wheel and an editable installation."""

from __future__ import annotations

import ast
import contextlib
import functools
import hashlib
import importlib.util
import os
from collections.abc import Iterator
from importlib.metadata import Distribution, EntryPoint
from pathlib import Path
from typing import NamedTuple

from neurofed.python_parsing import parse_with_retries


class _SourceFile(NamedTuple):
    sha256: bytes
    imports: frozenset[str]


def get_top_level_name(point: EntryPoint) -> str:
    """The top-level package or module that has the object of an entry point."""
    return point.module.partition(".")[0]


def find_source_files(point: EntryPoint) -> dict[str, Path]:
    """The Python files of a plug-in by their names in a wheel; empty if Python cannot find them. Nothing is imported.

    They are those of the entry point's top-level package, and of the packages beside it that it imports and that are
    no other distribution's.
    """
    first = get_top_level_name(point)
    folders = _find_folders(first)
    recorded = _list_recorded_names(point.dist) if point.dist else frozenset()
    has_own_folder = first not in recorded and not any(map(_is_shared, folders))
    files: dict[str, Path] = {}
    waiting, seen = [first], {first}
    while waiting:
        name = waiting.pop()
        for folder in folders:
            for path in _list_modules(folder, name):
                files[path.relative_to(folder).as_posix()] = path
                imported = _read_file(path).imports - seen
                seen |= imported
                waiting += imported if has_own_folder else imported & recorded
    return dict(sorted(files.items()))


def compute_source_digest(point: EntryPoint) -> str:
    """The SHA-256 digest of the files of `find_source_files`, as they are on the disk now; empty if there are none."""
    files = find_source_files(point)
    digest = hashlib.sha256()
    for name, path in files.items():
        digest.update(os.fsencode(name) + b"\0" + _read_file(path).sha256)
    return digest.hexdigest() if files else ""


def _find_folders(name: str) -> list[Path]:
    """The folders that have a top-level package or module. Only a namespace package has several."""
    try:
        found = importlib.util.find_spec(name)
    except (ImportError, ValueError):
        return []
    if found is None:
        return []
    places = found.submodule_search_locations or filter(None, [found.origin])
    return [Path(place).parent for place in places]


def _is_shared(folder: Path) -> bool:
    """Whether a folder also has the packages of other distributions."""
    return folder.name in ("site-packages", "dist-packages") or (folder / "neurofed/__init__.py").is_file()


@functools.lru_cache(maxsize=32)
def _list_recorded_names(distribution: Distribution) -> frozenset[str]:
    """The top-level packages and modules that were installed as files of a distribution."""
    rows = (distribution.read_text("RECORD") or "").splitlines()
    return frozenset(row.partition(",")[0].partition("/")[0].removesuffix(".py") for row in rows)


def _list_modules(folder: Path, name: str) -> Iterator[Path]:
    """Only files that Python can import count, so the backups of editors and notebooks do not."""
    if (folder / f"{name}.py").is_file():
        yield folder / f"{name}.py"
    for parent, children, names in os.walk(folder / name):
        children[:] = [child for child in children if child.isidentifier() and child != "__pycache__"]
        yield from (Path(parent, name) for name in names if name.endswith(".py") and name[:-3].isidentifier())


def _read_file(path: Path) -> _SourceFile:
    try:
        status = path.stat()
        return _parse_file(path, (status.st_ctime_ns, status.st_size, status.st_ino))
    except OSError:  # an editor is replacing it
        return _SourceFile(b"", frozenset())


@functools.lru_cache(maxsize=8192)  # each heartbeat of a worker asks
def _parse_file(path: Path, _version: object) -> _SourceFile:
    content = path.read_bytes().replace(b"\r\n", b"\n")  # git may convert them
    modules: list[str] = []
    with contextlib.suppress(SyntaxError, ValueError):  # the import reports it
        for node in ast.walk(parse_with_retries(ast.parse, content)):
            if isinstance(node, ast.Import):
                modules += [alias.name for alias in node.names]
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                modules.append(node.module)
    return _SourceFile(hashlib.sha256(content).digest(), frozenset(name.partition(".")[0] for name in modules))
