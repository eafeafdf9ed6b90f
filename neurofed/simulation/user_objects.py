"""Pickles a script's module, functions and Datasets for other processes, which do not run the script."""

from __future__ import annotations

import contextlib
import functools
import pickle
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import cloudpickle
import torch

from neuro_engine.interop.module_copy import OriginalModule, list_tensor_hooks
from neurofed.system.siblings import SIBLING_PACKAGES

_NOT_USERS = frozenset({"neurofed", "__main__", "__mp_main__", *SIBLING_PACKAGES})
"""The script itself is always pickled by value, and must not be imported."""


def save_objects(objects: object, path: Path) -> None:
    """Write objects into a file. Raises `pickle.PicklingError` if one cannot be pickled, as an open file."""
    try:
        with _pickle_by_value([module for module, _ in find_user_modules().values()]) as pickle_module:
            # Unlike pickle, torch writes a storage once, even if each client's Dataset is a view of it
            torch.save(objects, path, pickle_module)
    except (TypeError, AttributeError, ValueError, RuntimeError, NotImplementedError) as error:
        raise pickle.PicklingError(str(error)) from None


def load_objects(path: Path) -> Any:
    """Read the file of `save_objects`. The processes of a machine share the memory of its tensors."""
    return torch.load(path, "cpu", weights_only=False, mmap=True)


def find_user_modules() -> dict[str, tuple[ModuleType, Path]]:
    """The imported modules that no installation has put in their place, with their files, by relative path."""
    found = {}
    for name, module in list(sys.modules.items()):
        file = vars(module).get("__file__") if isinstance(module, ModuleType) else None
        if not isinstance(file, str) or name.partition(".")[0] in _NOT_USERS:
            continue
        relative = name.replace(".", "/") + ("/__init__.py" if file.endswith("/__init__.py") else ".py")
        if (
            file.endswith(f"/{relative}")
            and not _has_installations(file.removesuffix(relative))
            and Path(file).exists()
        ):
            found[relative] = module, Path(file)
    return found


@functools.cache
def _has_installations(folder: str) -> bool:
    path = Path(folder).resolve()
    in_packages = not {"site-packages", "dist-packages"}.isdisjoint(path.parts)
    return in_packages or path.is_relative_to(Path(sysconfig.get_path("stdlib")).resolve()) or _has_records(path)


def _has_records(folder: Path) -> bool:
    """As after `pip install --target`."""
    return any(folder.glob("*.dist-info/RECORD"))


@contextlib.contextmanager
def _pickle_by_value(modules: list[ModuleType]) -> Iterator[Any]:
    """Context manager: a `pickle_module` for torch. Functions of these modules keep the global values of the driver."""

    class Pickler(cloudpickle.CloudPickler):  # type: ignore[misc]
        def reducer_override(self, value: object) -> Any:
            return _reduce_whole(value) or super().reducer_override(value)

    with contextlib.ExitStack() as stack:
        for module in modules:
            if module.__name__ not in cloudpickle.list_registry_pickle_by_value() and module.__name__ in sys.modules:
                cloudpickle.register_pickle_by_value(module)
                stack.callback(cloudpickle.unregister_pickle_by_value, module)
        yield SimpleNamespace(Pickler=Pickler, __name__=cloudpickle.__name__)


def _reduce_whole(value: object) -> tuple[Any, ...] | None:
    """Pickle what these objects usually leave out: the module that a loss may name, and the hooks of a parameter."""
    if isinstance(value, OriginalModule):
        return OriginalModule, (), vars(value)
    if isinstance(value, torch.nn.Parameter) and (hooks := list_tensor_hooks(value)):
        return type(value), (value.data, value.requires_grad), (vars(value), hooks), None, None, _restore_parameter
    return None


def _restore_parameter(parameter: torch.nn.Parameter, state: tuple[dict[str, Any], list[Any]]) -> None:
    attributes, hooks = state
    vars(parameter).update(attributes)
    for register, hook in hooks:
        register(parameter, hook)
