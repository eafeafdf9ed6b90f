"""Takes a user's workload to nodes that do not have it. The driver writes it into a folder, which travels as a parcel.

FOLDER/modules/       the user's Python files; for an installed package also its entry points
FOLDER/workload.pt    a workload object of a script, pickled with its module, functions and Datasets
"""

from __future__ import annotations

import pickle
import re
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from neurofed import plugins
from neurofed.errors import ConfigError
from neurofed.simulation.user_objects import find_user_modules, load_objects, save_objects
from neurofed.storage.files import convert_write_errors
from neurofed.v1.control_pb2 import RunSpec
from workloads import registry
from workloads.base import Workload
from workloads.rules import SharesData

_MODULES, _WORKLOAD = "modules", "workload.pt"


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
    workload: Workload[Any] = load_objects(folder / _WORKLOAD)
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
    # A function may import one of them only when it is called
    _write_modules(folder, {name: path.read_bytes() for name, (_, path) in find_user_modules().items()})
    try:
        save_objects(workload, folder / _WORKLOAD)
    except pickle.PicklingError as error:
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
