"""Imports a saved version of a package, also in a process that has imported another version.

Its modules get names such as `_saved_DIGEST.pumps.model`, and their own imports of `pumps` lead there too. Their
`__file__` is that of the installed package, so that they find its data files, which are not saved.
"""

from __future__ import annotations

import builtins
import importlib
import importlib.util
import sys
from collections.abc import Sequence
from functools import partial
from importlib.machinery import ExtensionFileLoader, ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any

from workloads.saved_code import SavedCode

_IMPORTERS: dict[str, SavedImporter] = {}


def get_importer(saved: SavedCode, installed_folder: Path) -> SavedImporter:
    """The importer of a copy. A process has one for each digest, so it runs each module once."""
    importer = _IMPORTERS.setdefault(saved.source.digest, SavedImporter(saved, installed_folder))
    if importer not in sys.meta_path:
        sys.meta_path.insert(0, importer)
    return importer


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
        self._builtins = {**vars(builtins), "__import__": self._import}
        self._importlib = ModuleType("importlib")
        vars(self._importlib).update(import_module=self._import_module, __getattr__=partial(getattr, importlib))

    def relocate(self, name: str) -> str:
        """The name of a module, or `MODULE:NAME`, in the copy. That of another package does not change."""
        is_own = name.replace(":", ".").partition(".")[0] in self._top_level_names
        return f"{self._root}.{name}" if is_own else name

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
