"""The project's own files. Wheels, source archives, images and the boards' installer contain no others.

Keys and private data may lie anywhere in a clone, so no folder is packed as a whole. `make files` writes the list.
`hatch_build.py` loads this module by its path, so it imports only the standard library.
"""

from __future__ import annotations

import re
import tomllib
from pathlib import Path
from typing import Final

PACKAGES: Final = ("neurofed", "neuro_engine", "workloads", "server", "worker")
WHEEL_FOLDER: Final = "server/boards/project"
"""Where a wheel has the files that a clone has beside the packages."""
_LIST: Final = "server/boards/project_files.txt"
_PRIVATE_KEY: Final = re.compile(rb"-{5}BEGIN [A-Z0-9 ]*PRIVATE KEY")


def find_project_files(root: Path) -> dict[str, Path]:
    """The path of each file, by its name in a clone. `root` has the packages.

    Raises:
        ValueError: if one of the files is missing, or contains a private key.
    """
    beside = root / WHEEL_FOLDER if (root / WHEEL_FOLDER).is_dir() else root
    listed = (root / _LIST).read_text("utf-8").splitlines()
    added = _list_added_modules(root, beside / "pyproject.toml", listed)
    files = {name: (root if is_in_package(name) else beside) / name for name in (*listed, *added)}
    for path in files.values():
        if not path.is_file():
            raise ValueError(f"{path} is missing: restore it, or run `make files` if it has left the project")
        refuse_private_key(str(path), path.read_bytes())
    return files


def is_in_package(name: str) -> bool:
    """Whether a file of the list is a part of a Python package."""
    return name.partition("/")[0] in PACKAGES


def refuse_private_key(name: str, content: bytes) -> None:
    """Raise `ValueError` if a file that is about to be packed has a key in the PEM format."""
    if _PRIVATE_KEY.search(content):
        raise ValueError(f"{name} contains a private key, which must not leave this machine: remove the key from it")


def _list_added_modules(root: Path, pyproject: Path, listed: list[str]) -> list[str]:
    """The Python files of the plug-ins that an owner has put into a package, and named in `pyproject.toml`."""
    groups = tomllib.loads(pyproject.read_text("utf-8"))["project"]["entry-points"]
    modules = [target.partition(":")[0] for group in groups.values() for target in group.values()]
    paths: list[Path] = []
    for module in modules:
        name = ""
        for part in module.split("."):
            name = f"{name}/{part}" if name else part
            if is_in_package(name) and f"{name}/__init__.py" not in listed:
                paths += [*root.glob(f"{name}.py"), *root.glob(f"{name}/**/*.py")]
    return sorted(path.relative_to(root).as_posix() for path in paths)
