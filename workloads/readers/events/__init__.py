"""Reads event recordings of all common formats. `docs/data-files.md` lists them.

The format is recognised by the content of a file. Only N-MNIST files have no mark, and are recognised by their ending.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

from ..host import DataError
from . import aedat, arrays, prophesee
from .common import MAX_OUTSIDE_FRACTION, EventRecording, ReaderResult, Sensor, check_size, find_inside
from .packed import NMNIST_ENDINGS, NMNIST_SENSOR, read_nmnist

__all__ = ["ENDINGS", "EventRecording", "Sensor", "read_recording"]

ENDINGS: Final = (".bin", ".bs2", ".aedat", ".aedat4", ".raw", ".dat", ".npy", ".npz", ".h5", ".hdf5")
_READERS_BY_MAGIC: Final[dict[bytes, Callable[[Path, Sensor | None], ReaderResult]]] = {
    b"#!AER-DAT4": aedat.read_v4,
    b"#!AER-DAT3": aedat.read_v3,
    b"#!AER-DAT2": aedat.read_v2,
    b"% ": prophesee.read,
    b"\x93NUMPY": arrays.read_npy,
    b"PK\x03\x04": arrays.read_npz,
    b"\x89HDF\r\n\x1a\n": arrays.read_hdf5,
}


def read_recording(path: Path, sensor: Sensor | None = None) -> EventRecording:
    """Read a recording of an event camera.

    Args:
        path: the file.
        sensor: size of the sensor, for files that do not contain it.

    Raises:
        DataError: if the file has none of the formats, is damaged, too large or without events, or if the size of the
            sensor is not known.
        ConfigError: if a package for its format is not installed.
        OSError: if the file cannot be read.
    """
    check_size(path, path.stat().st_size)
    events, stored_sensor = _choose_reader(path)(path, sensor)
    sensor = stored_sensor or sensor
    if sensor is None:
        raise DataError(
            f"{path}: the file does not contain the size of the sensor: set workload.sensor=COLUMNSxROWS "
            "in the run that trains the model"
        )
    inside = find_inside(events, sensor)
    outside = len(inside) - int(inside.sum())
    if not len(inside):
        raise DataError(f"{path}: the recording has no events")
    if outside > MAX_OUTSIDE_FRACTION * len(inside):
        raise DataError(
            f"{path}: {outside} of {len(inside)} events are outside the sensor of {sensor} pixels; "
            "check the file and workload.sensor"
        )
    return EventRecording(events.where(inside) if outside else events, sensor)


def _choose_reader(path: Path) -> Callable[[Path, Sensor | None], ReaderResult]:
    with path.open("rb") as file:
        start = file.read(16)
    for magic, reader in _READERS_BY_MAGIC.items():
        if start.startswith(magic):
            return reader
    if path.suffix.lower() in NMNIST_ENDINGS:
        return _read_nmnist
    raise DataError(f"{path}: this is not a known event recording: the file begins with {start!r}")


def _read_nmnist(path: Path, sensor: Sensor | None) -> ReaderResult:
    """N-Caltech101 has the same format, on a sensor that must be given."""
    sensor = sensor or Sensor(NMNIST_SENSOR, NMNIST_SENSOR)
    return read_nmnist(path, max(sensor)), sensor
