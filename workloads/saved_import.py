"""Imports a saved version of a package, also in a process that has imported another version.

Its modules get names such as `_saved_DIGEST.pumps.model`, and their own imports of `pumps` lead there too. Their
`__file__` is that of the installed package, so that they find its data files, which are not saved. So a path may
lead to an installed Python file. An import of such a file gets the saved one, and any other way to run it is refused.
"""

from __future__ import annotations

import builtins
import importlib
import importlib.util
import sys
import traceback
from collections.abc import Sequence
from functools import cache, partial
from importlib.machinery import ExtensionFileLoader, ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, FrameType, ModuleType
from typing import Any

from neurofed.errors import ConfigError
from neurofed.plugin_source import Source
from workloads.saved_code import SavedCode

_IMPORTERS: dict[str, SavedImporter] = {}


def get_importer(saved: SavedCode, installed_folder: Path) -> SavedImporter:
    """The importer of a copy. A process has one for each digest, so it runs each module once."""
    importer = _IMPORTERS.setdefault(saved.source.digest, SavedImporter(saved, installed_folder))
    if importer not in sys.meta_path:
        sys.meta_path.insert(0, importer)
    _watch_files()
    return importer


@cache  # a hook cannot be removed
def _watch_files() -> None:
    def check(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "exec":
            file = getattr(arguments[0], "co_filename", "")
            frames = [frame for frame, _ in traceback.walk_stack(sys._getframe(1))] if file.endswith(".py") else []
        elif event == "open" and isinstance(file := arguments[0], str) and file.endswith(".py"):
            frames = [frame for frame, _ in traceback.walk_stack(sys._getframe(1))]
            frames = [frame for frame in frames if not frame.f_globals.get("__name__", "").startswith("pathlib")][:1]
        else:
            return
        for importer in list(_IMPORTERS.values()):
            importer.refuse_edited_file(file, frames)

    sys.addaudithook(check)


class SavedImporter:
    """A finder for `sys.meta_path`.

    Args:
        saved: the copy.
        installed_folder: the folder that has the installed package.
    """

    def __init__(self, saved: SavedCode, installed_folder: Path) -> None:
        self._saved, self._installed_folder = saved, installed_folder
        self._root = f"_saved_{saved.source.digest[:16]}"
        self._top_level_names = {name.partition("/")[0].removesuffix(".py") for name in saved.source.files}
        self._inner_names = {part.removesuffix(".py") for name in saved.source.files for part in name.split("/")}
        self._builtins = {**vars(builtins), "__import__": self._import}
        self._importlib = ModuleType("importlib")
        vars(self._importlib).update(import_module=self._import_module, __getattr__=partial(getattr, importlib))

    def relocate(self, name: str) -> str:
        """The name of a module, or `MODULE:NAME`, in the copy. That of another package does not change."""
        first = name.replace(":", ".").partition(".")[0]
        if first in self._top_level_names:
            return f"{self._root}.{name}"
        folder = self._find_own_folder(first)
        return name if folder is None else ".".join((self._root, *folder.parts, name))

    def _find_own_folder(self, name: str) -> Path | None:
        """The folder of the package in which Python finds a top-level name, because `sys.path` has that folder."""
        if name not in self._inner_names:
            return None
        try:
            found = importlib.util.find_spec(name)
        except (ImportError, ValueError):
            return None
        places = found and (found.submodule_search_locations or [found.origin or ""])
        path = self._to_saved_path(next(iter(places or ()), ""))
        is_saved = path and any(Path(file).is_relative_to(path) for file in self._saved.source.files)
        return path.parent if path and is_saved else None

    def _to_saved_path(self, installed: str) -> Path | None:
        path, folder = Path(installed).resolve(), self._installed_folder.resolve()
        return path.relative_to(folder) if installed and path.is_relative_to(folder) else None

    def refuse_edited_file(self, file: str, frames: Sequence[FrameType]) -> None:
        """Raise `ConfigError` if the copy's code is among the frames, and an installed file differs from its own."""
        if not any(frame.f_builtins is self._builtins for frame in frames):
            return
        path = self._to_saved_path(file)
        saved = self._saved.source.files.get(path.as_posix()) if path else None
        if saved is not None and Source({"": saved}).digest != Source({"": _read_installed(file)}).digest:
            raise ConfigError(
                f"the model's code loads {file} by its path, but that file has changed since the training: restore it"
            )

    def find_spec(self, fullname: str, path: Sequence[str] | None, _target: object = None, /) -> ModuleSpec | None:
        """See `importlib.abc.MetaPathFinder`."""
        root, _, name = fullname.partition(".")
        if root != self._root:
            return None
        files, stem = self._saved.source.files, name.replace(".", "/")
        for file in (f"{stem}/__init__.py", f"{stem}.py"):
            if file in files:
                installed = str(self._installed_folder / file)
                loader = _Loader(fullname, installed, files[file], self._saved.path / file, self._builtins)
                return importlib.util.spec_from_file_location(fullname, installed, loader=loader)
        if not name or any(file.startswith(f"{stem}/") for file in files):
            return ModuleSpec(fullname, None, is_package=True)
        found = PathFinder.find_spec(fullname, path)
        if found and isinstance(found.loader, ExtensionFileLoader):  # compiled modules are not saved
            return found
        raise ModuleNotFoundError(f"No module named {name!r}", name=fullname)  # else Python finds the installed one

    def _import(
        self,
        name: str,
        globals: Any = None,
        locals: Any = None,
        fromlist: Sequence[str] | None = (),
        level: int = 0,
    ) -> ModuleType:
        relocated = name if level else self.relocate(name)
        module = builtins.__import__(relocated, globals, locals, fromlist or (), level)
        if relocated != name and not fromlist:  # `import pumps.model` binds `pumps`
            return sys.modules[self.relocate(name.partition(".")[0])]
        return self._importlib if module is importlib else module

    def _import_module(self, name: str, package: str | None = None) -> ModuleType:
        return importlib.import_module(self.relocate(name), package and self.relocate(package))


def _read_installed(file: str) -> bytes:
    return Path(file).read_bytes().replace(b"\r\n", b"\n")


class _Loader(SourceFileLoader):
    """Runs saved source as the module at `path`. Tracebacks name `saved_path`."""

    def __init__(self, name: str, path: str, content: bytes, saved_path: Path, own_builtins: dict[str, Any]) -> None:
        super().__init__(name, path)
        self._content, self._saved_path, self._builtins = content, saved_path, own_builtins

    def get_source(self, fullname: str) -> str:
        return importlib.util.decode_source(self._content)

    def get_code(self, fullname: str) -> CodeType:
        return compile(self._content, self._saved_path, "exec", dont_inherit=True)

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__builtins__"] = self._builtins
        super().exec_module(module)
