"""Reads event recordings of all common formats. `docs/reference/media.md` lists them.

The format is recognised by the content of a file. Only N-MNIST files have no mark, and are recognised by their ending.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

from neurofed.errors import DataError
from workloads.data.events import aedat, arrays, nmnist, prophesee
from workloads.data.events.common import Found, Recorded, Sensor, require_bounded

__all__ = ["Recorded", "Sensor", "read_recording"]

_BY_BEGINNING: Final[dict[bytes, Callable[[Path, Sensor | None], Found]]] = {
    b"#!AER-DAT4": aedat.read_4,
    b"#!AER-DAT3": aedat.read_3,
    b"#!AER-DAT2": aedat.read_2,
    b"% ": prophesee.read,
    b"\x93NUMPY": arrays.read_npy,
    b"PK\x03\x04": arrays.read_npz,
    b"\x89HDF\r\n\x1a\n": arrays.read_hdf5,
}
_OUTSIDE: Final = 0.01
"""Fraction of events outside the sensor that is accepted as noise of the camera's link."""


def read_recording(path: Path, sensor: Sensor | None = None) -> Recorded:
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
    require_bounded(path, path.stat().st_size)
    events, told = _reader(path)(path, sensor)
    sensor = told or sensor
    if sensor is None:
        raise DataError(f"{path}: the file does not contain the size of the sensor: set workload.sensor")
    inside = (events.x >= 0) & (events.x < sensor.columns) & (events.y >= 0) & (events.y < sensor.rows)
    outside = len(inside) - int(inside.sum())
    if not len(inside) or outside > _OUTSIDE * len(inside):
        got = f"{outside} of {len(inside)} outside" if len(inside) else "none"
        raise DataError(f"{path}: expected events on a sensor of {sensor} pixels, got {got}")
    return Recorded(events.where(inside) if outside else events, sensor)


def _reader(path: Path) -> Callable[[Path, Sensor | None], Found]:
    with path.open("rb") as file:
        begins = file.read(16)
    for mark, reader in _BY_BEGINNING.items():
        if begins.startswith(mark):
            return reader
    if path.suffix.lower() in nmnist.ENDINGS:
        return nmnist.read
    raise DataError(f"{path}: this is not a known event recording: the file begins with {begins!r}")
