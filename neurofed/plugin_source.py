"""Finds the source files of a plug-in, and their digest.

The digest ignores comments, docstrings and empty lines. It is the same for a wheel and an editable installation, and
under each version of Python. That is why it hashes the text: syntax trees and tokens differ between these versions.
"""

from __future__ import annotations

import ast
import contextlib
import functools
import hashlib
import importlib.util
import io
import os
import tokenize
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from importlib.metadata import Distribution, EntryPoint
from pathlib import Path
from typing import NamedTuple

from neurofed.python_parsing import parse_with_retries

_BEFORE_STATEMENT = (tokenize.NEWLINE, tokenize.INDENT, tokenize.DEDENT)


class _SourceFile(NamedTuple):
    code_sha256: bytes
    text_sha256: bytes
    imports: frozenset[str]


@dataclass(frozen=True, slots=True, eq=False)
class Source:
    """The content of a plug-in's Python files, by their names in `find_source_files`."""

    files: Mapping[str, bytes]

    @property
    def digest(self) -> str:
        """The SHA-256 digest of the code; empty if there are no files."""
        return self._combine_digests(lambda file: file.code_sha256)

    @property
    def text_digest(self) -> str:
        """The digest of the same files with their comments. Runs of version 0.9 have stored this one."""
        return self._combine_digests(lambda file: file.text_sha256)

    def _combine_digests(self, get_digest: Callable[[_SourceFile], bytes]) -> str:
        digest = hashlib.sha256()
        for name, content in self.files.items():
            digest.update(os.fsencode(name) + b"\0" + get_digest(_parse_file(content)))
        return digest.hexdigest() if self.files else ""


def get_top_level_name(point: EntryPoint) -> str:
    """The top-level package or module that has the object of an entry point."""
    return point.module.partition(".")[0]


def find_source_files(point: EntryPoint) -> dict[str, Path]:
    """The Python files of a plug-in by their names in a wheel; empty if Python cannot find them. Nothing is imported.

    They are those of the entry point's top-level package, and of the packages beside it that it imports and that are
    no other distribution's.
    """
    first = get_top_level_name(point)
    folders = find_package_folders(point)
    recorded = _list_recorded_names(point.dist) if point.dist else frozenset()
    has_own_folder = first not in recorded and not any(map(_is_shared, folders))
    files: dict[str, Path] = {}
    waiting, seen = [first], {first}
    while waiting:
        name = waiting.pop()
        for folder in folders:
            for path in _list_modules(folder, name):
                files[path.relative_to(folder).as_posix()] = path
                imported = _parse_file(_read_file(path)).imports - seen
                seen |= imported
                waiting += imported if has_own_folder else imported & recorded
    return dict(sorted(files.items()))


def read_source(point: EntryPoint) -> Source:
    """The files of `find_source_files`, as they are on the disk now."""
    return Source({name: _read_file(path) for name, path in find_source_files(point).items()})


def find_package_folders(point: EntryPoint) -> list[Path]:
    """The folders that have an entry point's top-level package or module. Only a namespace package has several."""
    try:
        found = importlib.util.find_spec(get_top_level_name(point))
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


def _read_file(path: Path) -> bytes:
    try:
        status = path.stat()
        return _read_version(path, (status.st_ctime_ns, status.st_size, status.st_ino))
    except OSError:  # an editor is replacing it
        return b""


@functools.lru_cache(maxsize=8192)  # each heartbeat of a worker asks
def _read_version(path: Path, _version: object) -> bytes:
    return path.read_bytes().replace(b"\r\n", b"\n")  # git may convert them


@functools.lru_cache(maxsize=8192)
def _parse_file(content: bytes) -> _SourceFile:
    code = content
    modules: list[str] = []
    with contextlib.suppress(SyntaxError, ValueError, tokenize.TokenError):  # the import reports it
        for node in ast.walk(parse_with_retries(ast.parse, content)):
            if isinstance(node, ast.Import):
                modules += [alias.name for alias in node.names]
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                modules.append(node.module)
        code = _remove_comments(importlib.util.decode_source(content)).encode()
    imports = frozenset(name.partition(".")[0] for name in modules)
    return _SourceFile(hashlib.sha256(code).digest(), hashlib.sha256(content).digest(), imports)


def _remove_comments(source: str) -> str:
    """Valid source without its comments, docstrings and empty lines. The lines of other strings do not change."""
    lines = dict(enumerate(source.split("\n"), start=1))
    tokens = list(tokenize.generate_tokens(io.StringIO(source).readline))
    for token in tokens:
        number = token.start[0]
        if token.type == tokenize.COMMENT:
            lines[number] = lines[number].removesuffix(token.string)
        elif token.type in (tokenize.NEWLINE, tokenize.NL, tokenize.ENDMARKER):
            if code := lines.get(number, "").rstrip():
                lines[number] = code
            else:
                lines.pop(number, None)
    for docstring in _find_docstrings(tokens):
        for number in range(docstring.start[0], docstring.end[0] + 1):
            del lines[number]
    return "\n".join(lines.values())


def _find_docstrings(tokens: list[tokenize.TokenInfo]) -> Iterator[tokenize.TokenInfo]:
    """The plain strings that are a whole statement. An f-string is none, because it runs code."""
    code = [token for token in tokens if token.type not in (tokenize.COMMENT, tokenize.NL)]
    for before, token, after in zip([None, *code], code, code[1:], strict=False):
        is_plain = token.type == tokenize.STRING and token.string.lstrip("rR")[0] in "'\""
        if is_plain and (before is None or before.type in _BEFORE_STATEMENT) and after.type == tokenize.NEWLINE:
            yield token
