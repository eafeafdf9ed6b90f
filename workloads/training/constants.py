"""The tensors of a model that only sums change. They reach a worker as a frozen file."""

from __future__ import annotations

import contextlib
import functools
import json
from collections.abc import Container, Mapping
from pathlib import Path
from typing import Final

import numpy as np
import safetensors.numpy

from neuro_engine.nesting import parse_json
from neurofed.errors import DataError
from neurofed.storage.frozen_store import FrozenStore
from neurofed.transport.record_names import BASE_FILE, EARLY_LAYERS, FROZEN_FILE
from neurofed.transport.tensors import Array
from workloads.pretrained import frozen

_ENTRY: Final = f"{FROZEN_FILE}constants"
_ORDER: Final = "/order"
"""No tensor of a model has a slash in its name."""


def store_constants(run_folder: Path, constants: Mapping[str, Array]) -> dict[str, str]:
    """Store the constants in a run's folder. Returns the entry that names them in a task; none if there are none.

    Raises:
        StorageError: if the file cannot be written.
    """
    if not constants:
        return {}
    return {_ENTRY: _store_file(run_folder, constants)}


def remove_constants(run_folder: Path, entries: Mapping[str, str]) -> None:
    """Delete the file of `store_constants`, once no task names it. A standing run would otherwise fill its disk."""
    for digest in entries.values():
        with contextlib.suppress(OSError):
            FrozenStore(run_folder).get_path(digest).unlink()


def store_early_layers(run_folder: Path, model: Mapping[str, Array], names: Container[str]) -> str:
    """Store the tensors `names` of a model, with the order of all its tensors. Returns the value of `EARLY_LAYERS`.

    Raises:
        StorageError: if the file cannot be written.
    """
    order = np.frombuffer(json.dumps(list(model)).encode(), np.uint8)
    return _store_file(run_folder, {_ORDER: order, **{name: model[name] for name in model if name in names}})


def restore_early_layers(model: Mapping[str, Array], digest: str) -> dict[str, Array]:
    """The model with the tensors of `store_early_layers`, in its original order."""
    tensors = {**_load_file(digest), **model}
    return {name: tensors[name] for name in parse_json(tensors[_ORDER].tobytes())}


def _store_file(run_folder: Path, tensors: Mapping[str, Array]) -> str:
    content = safetensors.numpy.save({name: np.asarray(array, order="C") for name, array in tensors.items()})
    return frozen.keep(run_folder, content)


def load_constants(config: Mapping[str, object]) -> Mapping[str, Array]:
    """The constants that a task's configuration names, with the layers that `--late-layers` freezes.

    Raises:
        DataError: if their file is missing or damaged.
    """
    files = (_load_file(str(config[entry])) for entry in (_ENTRY, EARLY_LAYERS) if entry in config)
    return {name: array for file in files for name, array in file.items() if name != _ORDER}


def load_base(config: Mapping[str, object]) -> Mapping[str, Array]:
    """The tensors that a task leaves out because an earlier one has brought them. Errors as in `load_constants`."""
    return _load_file(str(config[BASE_FILE])) if BASE_FILE in config else {}


@functools.lru_cache(maxsize=2)
def _load_file(digest: str) -> Mapping[str, Array]:
    try:
        return safetensors.numpy.load(frozen.read_digest(digest))
    except (safetensors.SafetensorError, KeyError, ValueError) as error:
        raise DataError(f"the frozen file {digest} does not hold the model's constants: {error}") from None


def omit_tensors(model: Mapping[str, Array], names: Container[str]) -> dict[str, Array]:
    """The model without some tensors."""
    return {name: array for name, array in model.items() if name not in names}
