"""The installer that a board downloads: a shell script, followed by an archive of this aggregator's source.

The script unpacks the archive and runs its `deploy/edge/install.sh`, which builds NeuroFed for the board's own Python
and processor. Equal sources give equal bytes, so the digest in a board's line outlasts a restart of the aggregator.
"""

from __future__ import annotations

import functools
import gzip
import hashlib
import io
import tarfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from neuro_engine.kernels.build import BUILT
from neurofed.revision import version
from neurofed.system.siblings import SIBLING_PACKAGES

_ROOT = Path(__file__).resolve().parents[2]
_PROJECT_LIST = Path(__file__).with_name("project_files.txt")
"""The files beside the packages that a board needs."""
_PACKED = _ROOT / "server" / "boards" / "project"
"""In a wheel, hatch_build.py puts them here."""
_SCRIPT = b"""#!/bin/sh
# Installs a NeuroFed worker. `sed '1,/^exit$/d' THIS_FILE | tar -tz` lists the source that follows the last line.
set -eu
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
trap 'exit 60' HUP INT TERM
LC_ALL=C sed '1,/^exit$/d' "$0" | tar -xzm -C "$source"
sh "$source/deploy/edge/install.sh" "$@"
exit
"""


@dataclass(frozen=True, slots=True)
class Installer:
    """The file, and its digest."""

    content: bytes
    sha256: str


@functools.lru_cache(maxsize=1)
def build_installer(authority_pem: bytes) -> Installer:
    """The installer for the boards that trust an authority. It has no secret."""
    files = {name: path.read_bytes() for name, path in _list_sources()}
    files["PKG-INFO"] = f"Metadata-Version: 2.1\nName: neurofed\nVersion: {version()}\n".encode()
    files["deploy/edge/ca.crt"] = authority_pem
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as writer:
        for name in sorted(files):
            entry = tarfile.TarInfo(name)
            entry.size = len(files[name])
            writer.addfile(entry, io.BytesIO(files[name]))
    content = _SCRIPT + gzip.compress(archive.getvalue(), compresslevel=6, mtime=0)
    return Installer(content, hashlib.sha256(content).hexdigest())


def _list_sources() -> Iterator[tuple[str, Path]]:
    """The name in the archive, and the path, of each file that a wheel is built from."""
    project = _PACKED if _PACKED.is_dir() else _ROOT
    for pattern in _PROJECT_LIST.read_text("utf-8").split():
        for path in project.glob(pattern):
            yield path.relative_to(project).as_posix(), path
    for package in ("neurofed", *SIBLING_PACKAGES):
        for path in (_ROOT / package).rglob("*"):
            if path.is_file() and _is_source(path):
                yield path.relative_to(_ROOT).as_posix(), path


def _is_source(path: Path) -> bool:
    """False for hidden files, and for what a build or Python has generated."""
    if path.is_relative_to(_PACKED) or path.is_relative_to(BUILT):
        return False
    if path.suffix == ".pyi":
        return path.with_suffix(".py").exists()  # the others are the stubs of old import paths
    return not any(part.startswith((".", "__pycache__")) for part in path.relative_to(_ROOT).parts)
