"""Takes a user's workload to nodes that do not have it. The driver writes it into a folder, which travels as a parcel.

FOLDER/modules/       the user's Python files; for an installed package also its entry points
FOLDER/workload.pt    a workload object of a script, pickled with its module, functions and Datasets
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import pickle
import re
import sys
import sysconfig
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any, NamedTuple

import torch

from neuro_engine.interop.module_copy import OriginalModule, list_tensor_hooks
from neurofed import plugins
from neurofed.errors import ConfigError
from neurofed.storage.files import convert_write_errors
from neurofed.system.siblings import SIBLING_PACKAGES
from neurofed.v1.control_pb2 import RunSpec
from workloads import registry
from workloads.base import Workload
from workloads.rules import SharesData

_MODULES, _WORKLOAD = "modules", "workload.pt"
_NOT_USERS = frozenset({"neurofed", "__main__", "__mp_main__", *SIBLING_PACKAGES})
"""The script itself is always pickled by value, and must not be imported."""


class PackedCode(NamedTuple):
    """Describes the folder of `pack_code`.

    Attributes:
        workload: its name.
        sha256: the digest of an installed package's code; empty for an object of a script.
        data_fingerprint: describes the Datasets of such an object, if it has any.
    """

    workload: str
    sha256: str = ""
    data_fingerprint: str = ""


def pack_code(run: RunSpec, folder: Path) -> PackedCode | None:
    """Write a run's workload into an empty folder. None if it is built in.

    Raises:
        ConfigError: if the workload cannot be pickled.
        StorageError: if the folder cannot be written.
    """
    workload = registry.load(run.workload)
    with convert_write_errors(folder):
        if workload is registry.get_provided():
            return _pack_object(workload, folder, has_datasets=not run.data)
        return _pack_package(run.workload, folder)


def load_code(code: PackedCode, folder: Path) -> Workload[Any] | None:
    """On a node: make the workload available. An object is returned, for `registry.provide`.

    Raises:
        ConfigError: if its Datasets read other examples here.
    """
    if code.sha256 and plugins.has_code(registry.GROUP, code.workload, code.sha256):
        return None  # the installed package also has its other files
    sys.path.insert(0, str(folder / _MODULES))
    if code.sha256:
        return None
    # With `mmap`, the processes of a node share the memory of the Datasets' tensors
    workload: Workload[Any] = torch.load(folder / _WORKLOAD, "cpu", weights_only=False, mmap=True)
    if code.data_fingerprint and isinstance(workload, SharesData):
        workload.require_same_data(code.data_fingerprint)
    return workload


def _pack_package(name: str, folder: Path) -> PackedCode | None:
    point = registry.available()[name]
    source = plugins.get_imported_source(point)
    if not (source and source.files and point.dist):
        return None
    metadata = f"{re.sub(r'[-.]', '_', point.dist.name)}-0.dist-info"
    described = {
        f"{metadata}/METADATA": f"Metadata-Version: 2.1\nName: {point.dist.name}\nVersion: {point.dist.version}\n",
        f"{metadata}/entry_points.txt": point.dist.read_text("entry_points.txt") or "",
    }
    _write_modules(folder, {**source.files, **{path: text.encode() for path, text in described.items()}})
    return PackedCode(name, sha256=source.digest)


def _pack_object(workload: Workload[Any], folder: Path, *, has_datasets: bool) -> PackedCode:
    fingerprint = workload.compute_data_fingerprint() if has_datasets and isinstance(workload, SharesData) else ""
    modules = _find_user_modules()
    # A function may import one of them only when it is called
    _write_modules(folder, {name: path.read_bytes() for name, (_, path) in modules.items()})
    try:
        with _pickle_by_value([module for module, _ in modules.values()]) as pickle_module:
            # Unlike pickle, torch writes a storage once, even if each client's Dataset is a view of it
            torch.save(workload, folder / _WORKLOAD, pickle_module)
    except (pickle.PicklingError, TypeError, AttributeError, ValueError, RuntimeError, NotImplementedError) as error:
        raise ConfigError(
            f"ray: cannot send the module, Datasets and functions to the nodes ({error}): open files, locks and "
            "connections within the function that uses them, or remove ray="
        ) from None
    return PackedCode(workload.name, data_fingerprint=fingerprint)


def _write_modules(folder: Path, files: Mapping[str, bytes]) -> None:
    for name, content in files.items():
        path = folder / _MODULES / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)


def _find_user_modules() -> dict[str, tuple[ModuleType, Path]]:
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
    cloudpickle: Any = importlib.import_module("ray.cloudpickle")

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
