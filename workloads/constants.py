"""The tensors of a model that no round changes. They reach a worker once, as a frozen file (`workloads.frozen`)."""

from __future__ import annotations

import functools
from collections.abc import Container, Mapping
from pathlib import Path
from typing import Final

import numpy as np
import safetensors.numpy

from neurofed.errors import DataError
from neurofed.transport.record_names import FROZEN_FILE
from neurofed.transport.tensors import Array
from workloads import frozen

_ENTRY: Final = f"{FROZEN_FILE}constants"


def store_constants(run_folder: Path, constants: Mapping[str, Array]) -> dict[str, str]:
    """Store the constants in a run's folder. Returns the entry that names them in a task; none if there are none.

    Raises:
        StorageError: if the file cannot be written.
    """
    if not constants:
        return {}
    content = safetensors.numpy.save({name: np.asarray(array, order="C") for name, array in constants.items()})
    return {_ENTRY: frozen.keep(run_folder, content)}


def load_constants(config: Mapping[str, object]) -> Mapping[str, Array]:
    """The constants that a task's configuration names.

    Raises:
        DataError: if their file is missing or damaged.
    """
    return _load_file(str(config[_ENTRY])) if _ENTRY in config else {}


@functools.lru_cache(maxsize=1)
def _load_file(digest: str) -> Mapping[str, Array]:
    try:
        return safetensors.numpy.load(frozen.read_digest(digest))
    except (safetensors.SafetensorError, KeyError, ValueError) as error:
        raise DataError(f"the frozen file {digest} does not hold the model's constants: {error}") from None


def omit_tensors(model: Mapping[str, Array], names: Container[str]) -> dict[str, Array]:
    """The model without some tensors."""
    return {name: array for name, array in model.items() if name not in names}
