"""Reads events from arrays: .npy, .npz and HDF5.

Accepted are a structured array, four arrays, or one array with four columns in one of the usual orders. Times are whole
microseconds or fractions of seconds. p is 0 or -1 for OFF and 1 for ON.

The orders of four columns are t, x, y, p and x, y, t, p and x, y, p, t. The values show which one a file has.
"""

from __future__ import annotations

import importlib
import zipfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from ..host import NPY_LOCK, ConfigError, DataError, pip_command
from .common import (
    MAX_EVENTS,
    MAX_SIDE,
    ReaderResult,
    Sensor,
    check_size,
    concatenate_events,
    unwrap_clock,
    wrap_errors,
)
from .frames import Events

Array = NDArray[Any]
_COLUMN_NAMES: Final = {
    "t": ("t", "ts", "timestamp", "timestamps", "time"),
    "x": ("x", "xs"),
    "y": ("y", "ys"),
    "p": ("p", "ps", "pol", "polarity", "polarities", "on"),
}
"""Possible names of the four arrays."""
_ECF_FILTER: Final = 0x8ECF
"""The number of Prophesee's compression in HDF5."""


def read_npy(path: Path, _sensor: Sensor | None) -> ReaderResult:
    """Read an array."""
    with wrap_errors(path, "an array of events"), NPY_LOCK:
        return _to_events(path, np.load(path, mmap_mode="r", allow_pickle=False)), None


def read_npz(path: Path, _sensor: Sensor | None) -> ReaderResult:
    """Read one array, or four arrays by name."""
    with wrap_errors(path, "arrays of events"):
        with zipfile.ZipFile(path) as packed:
            check_size(path, sum(member.file_size for member in packed.infolist()))
        with NPY_LOCK, np.load(path, allow_pickle=False) as arrays:
            return _to_events(path, arrays[arrays.files[0]] if len(arrays.files) == 1 else arrays), None


def read_hdf5(path: Path, _sensor: Sensor | None) -> ReaderResult:
    """Read `events` or `CD/events`, a table or a group of four arrays. This needs h5py."""
    try:
        h5py = importlib.import_module("h5py")
    except ImportError:
        raise ConfigError(f"HDF5 files need a package: run {pip_command('h5py')}") from None
    with wrap_errors(path, "events in HDF5"), h5py.File(path, "r") as file:
        node = file["CD/events"] if "CD" in file else file["events"]
        tables = {name: node[name] for name in node} if isinstance(node, h5py.Group) else {"": node}
        check_size(path, sum(table.nbytes for table in tables.values()))
        columns, _, rows = str(file.attrs.get("geometry", "")).partition("x")
        sensor = Sensor(int(rows), int(columns)) if rows.isdecimal() and columns.isdecimal() else None
        for table in tables.values():
            _require_filters(path, h5py, table)
        return _to_events(path, tables[""][()] if "" in tables else tables), sensor


def _require_filters(path: Path, h5py: Any, table: Any) -> None:
    """Refuse a compression that h5py lacks. Its own error would only name a folder."""
    properties = table.id.get_create_plist()
    for number in (properties.get_filter(at)[0] for at in range(properties.get_nfilters())):
        if not h5py.h5z.filter_avail(number):
            with suppress(ImportError):
                importlib.import_module("hdf5plugin")  # registers Blosc, Zstandard and others
        if h5py.h5z.filter_avail(number):
            continue
        if number == _ECF_FILTER:
            raise DataError(
                f"{path}: the events have Prophesee's compression ECF: use the RAW or DAT file, or set "
                "HDF5_PLUGIN_PATH to the folder of its plug-in from OpenEB"
            )
        raise DataError(f"{path}: the events have the compression {number} of HDF5: run {pip_command('hdf5plugin')}")


def _guess_order(table: Array) -> str:
    """The order of four columns. The polarity has two values, and timestamps decrease less often than coordinates."""
    first, _, third, last = table.T
    if not np.isin(last, (-1, 0, 1)).all():
        return "xypt" if np.isin(third, (-1, 0, 1)).all() else "txyp"
    first_falls, third_falls = (np.count_nonzero(column[1:] < column[:-1]) for column in (first, third))
    return "xytp" if 2 * third_falls < first_falls and first.max() < MAX_SIDE and np.ptp(third) else "txyp"


def _to_events(path: Path, arrays: Array | Mapping[str, Any]) -> Events:
    if isinstance(arrays, np.ndarray):
        if arrays.dtype.names:
            arrays = {name: arrays[name] for name in arrays.dtype.names}
        elif arrays.ndim == 2 and arrays.shape[1] == len(_COLUMN_NAMES):
            order = _guess_order(arrays) if arrays.dtype.kind in "iuf" else "txyp"
            arrays = dict(zip(order, arrays.T, strict=True))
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
        raise DataError(
            f"{path}: expected p to be 0 or -1 for OFF and 1 for ON, got {int(p.min())} to {int(p.max())}; columns "
            "without names must be t, x, y, p or x, y, t, p or x, y, p, t"
        )
    return concatenate_events(path, [Events(x, y, p == 1, t)])


def _to_integers(path: Path, key: str, values: Any) -> NDArray[np.int64]:
    """Convert values to whole numbers. Times with fractions are seconds."""
    if len(values.shape) != 1 or values.dtype.kind not in "biuf" or len(values) > MAX_EVENTS:
        limit = f"expected at most {MAX_EVENTS} numbers for {key}"
        raise DataError(f"{path}: {limit}, got the shape {values.shape} of {values.dtype}")
    column = np.asarray(values[...])
    if column.dtype.kind != "f":
        return _unwrap_32_bits(column) if key == "t" and column.itemsize == 4 else column.astype(np.int64)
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


def _unwrap_32_bits(column: Array) -> NDArray[np.int64]:
    """Follow a clock that restarts every 72 minutes, unless the events are not in the order of time."""
    time = column.astype(np.int64)
    return time if (np.diff(time) > 1 << 31).any() else unwrap_clock(time, 32)
