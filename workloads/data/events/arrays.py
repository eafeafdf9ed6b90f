"""Reads events from arrays: .npy, .npz and HDF5.

Accepted are a structured array, four arrays, or one array with the four columns t, x, y, p. Times are whole
microseconds or fractions of seconds. p is 0 or -1 for OFF and 1 for ON.
"""

from __future__ import annotations

import importlib
import zipfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from neurofed.errors import ConfigError, DataError
from workloads.data.events.common import MAX_EVENTS, ReaderResult, Sensor, check_size, concatenate_events, wrap_errors
from workloads.data.events.frames import Events

Array = NDArray[Any]
_COLUMN_NAMES: Final = {
    "t": ("t", "ts", "timestamp", "timestamps", "time"),
    "x": ("x", "xs"),
    "y": ("y", "ys"),
    "p": ("p", "ps", "pol", "polarity", "polarities", "on"),
}
"""Possible names of the four arrays."""


def read_npy(path: Path, _sensor: Sensor | None) -> ReaderResult:
    """Read an array."""
    with wrap_errors(path, "an array of events"):
        return _to_events(path, np.load(path, mmap_mode="r", allow_pickle=False)), None


def read_npz(path: Path, _sensor: Sensor | None) -> ReaderResult:
    """Read one array, or four arrays by name."""
    with wrap_errors(path, "arrays of events"):
        with zipfile.ZipFile(path) as packed:
            check_size(path, sum(member.file_size for member in packed.infolist()))
        with np.load(path, allow_pickle=False) as arrays:
            return _to_events(path, arrays[arrays.files[0]] if len(arrays.files) == 1 else arrays), None


def read_hdf5(path: Path, _sensor: Sensor | None) -> ReaderResult:
    """Read `events` or `CD/events`, a table or a group of four arrays. This needs h5py."""
    try:
        h5py = importlib.import_module("h5py")
    except ImportError:
        raise ConfigError("HDF5 files need a package: run pip install h5py") from None
    with wrap_errors(path, "events in HDF5"), h5py.File(path, "r") as file:
        node = file["CD/events"] if "CD" in file else file["events"]
        tables = {name: node[name] for name in node} if isinstance(node, h5py.Group) else {"": node}
        check_size(path, sum(table.nbytes for table in tables.values()))
        columns, _, rows = str(file.attrs.get("geometry", "")).partition("x")
        sensor = Sensor(int(rows), int(columns)) if rows.isdecimal() and columns.isdecimal() else None
        return _to_events(path, tables[""][()] if "" in tables else tables), sensor


def _to_events(path: Path, arrays: Array | Mapping[str, Any]) -> Events:
    if isinstance(arrays, np.ndarray):
        if arrays.dtype.names:
            arrays = {name: arrays[name] for name in arrays.dtype.names}
        elif arrays.ndim == 2 and arrays.shape[1] == len(_COLUMN_NAMES):
            arrays = dict(zip(_COLUMN_NAMES, arrays.T, strict=True))
        else:
            raise DataError(f"{path}: expected four columns t, x, y, p, got the shape {arrays.shape} of {arrays.dtype}")
    present_names = {
        key: next((name for name in names if name in arrays), None) for key, names in _COLUMN_NAMES.items()
    }
    if None in present_names.values():
        raise DataError(
            f"{path}: one of the arrays t, x, y and p is missing; the file has {', '.join(map(str, arrays)) or 'none'}"
        )
    t, x, y, p = (_to_integers(path, key, arrays[name]) for key, name in present_names.items() if name)
    if len({len(column) for column in (t, x, y, p)}) != 1:
        raise DataError(f"{path}: t, x, y and p must have the same length, got {len(t)}, {len(x)}, {len(y)}, {len(p)}")
    if not np.isin(p, (-1, 0, 1)).all():
        raise DataError(f"{path}: expected p to be 0 or -1 for OFF and 1 for ON, got {int(p.min())} to {int(p.max())}")
    return concatenate_events(path, [Events(x, y, p == 1, t)])


def _to_integers(path: Path, key: str, values: Any) -> NDArray[np.int64]:
    """Convert values to whole numbers. Times with fractions are seconds."""
    if len(values.shape) != 1 or values.dtype.kind not in "biuf" or len(values) > MAX_EVENTS:
        limit = f"expected at most {MAX_EVENTS} numbers for {key}"
        raise DataError(f"{path}: {limit}, got the shape {values.shape} of {values.dtype}")
    column = np.asarray(values[...])
    if column.dtype.kind != "f":
        return column.astype(np.int64)
    rounded = np.rint(column)
    if key == "t" and not np.array_equal(rounded, column):
        column = column.astype(np.float64) * 1e6
        rounded = np.rint(column)
    elif not np.array_equal(rounded, column):
        raise DataError(f"{path}: expected whole numbers for {key}, got fractions")
    if not (np.abs(rounded) < 2.0**53).all():  # also false for NaN
        raise DataError(f"{path}: {key} has values that are NaN, infinite or too large")
    whole: NDArray[np.int64] = rounded.astype(np.int64)
    return whole
