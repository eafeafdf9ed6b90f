"""Reads the binary formats of N-MNIST and of AEDAT 3.1."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from ..host import DataError
from .frames import Events

NMNIST_SENSOR, GESTURE_SENSOR = 34, 128
"""Rows and columns of the sensors, in pixels."""
_NMNIST_EVENT_BYTES, NMNIST_ENDINGS = 5, (".bin", ".bs2")
_OVERFLOW_ROW, _OVERFLOW_US = 240, 1 << 13
"""An N-MNIST event in this row is a marker: all later times are this much later."""
_AEDAT_FIRST, _AEDAT_END = b"#!AER-DAT3.1", b"#!END-HEADER"
_PACKET = np.dtype(
    [
        ("kind", "<u2"),
        ("source", "<u2"),
        ("event_bytes", "<u4"),
        ("time_offset", "<u4"),
        ("overflows", "<u4"),
        ("capacity", "<u4"),
        ("events", "<u4"),
        ("valid", "<u4"),
    ]
)
_POLARITY = 1
_POLARITY_EVENT = np.dtype([("data", "<u4"), ("time_us", "<u4")])


def read_nmnist(path: Path, sensor: int = NMNIST_SENSOR) -> Events:
    """Read an N-MNIST recording.

    An event has 40 bits: column (8), row (8), ON (1), time in microseconds (23), big-endian. Row 240 marks an overflow
    of the sensor's clock.

    Args:
        path: the file.
        sensor: rows and columns of the sensor, in pixels.

    Raises:
        DataError: if the file is cut off or an event is outside the sensor.
    """
    content = path.read_bytes()
    if not content or len(content) % _NMNIST_EVENT_BYTES:
        raise DataError(
            f"{path}: the file is empty or cut off: {len(content)} bytes, in events of {_NMNIST_EVENT_BYTES}"
        )
    raw = np.frombuffer(content, dtype=np.uint8).reshape(-1, _NMNIST_EVENT_BYTES).astype(np.int64)
    overflow = raw[:, 1] == _OVERFLOW_ROW
    time_us = ((raw[:, 2] & 0x7F) << 16 | raw[:, 3] << 8 | raw[:, 4]) + np.cumsum(overflow) * _OVERFLOW_US
    if overflow.all():
        raise DataError(f"{path}: the recording has no events, only {len(raw)} overflows of the clock")
    raw, time_us = raw[~overflow], time_us[~overflow]
    return _check_bounds(path, Events(raw[:, 0], raw[:, 1], raw[:, 2] >= 0x80, time_us), sensor)


def read_aedat31(path: Path, sensor: int = GESTURE_SENSOR) -> Events:
    """Read the polarity events of an AEDAT 3.1 file.

    The file has a text header and then packets: 28 bytes of header, then events of one type. A polarity event has 32
    bits of data (valid 1, ON 1, row 15, column 15, from the lowest) and 31 bits of time. Packets count how often the
    time has overflowed.

    Args:
        path: the file.
        sensor: rows and columns of the sensor, in pixels.

    Raises:
        DataError: if the file is not AEDAT 3.1, is cut off, has no polarity event, or has one outside the sensor.
    """
    content = path.read_bytes()
    parts = []
    for packet, body in _iter_packets(path, content, _find_body(path, content)):
        if packet["kind"] != _POLARITY:
            continue
        if packet["event_bytes"] != _POLARITY_EVENT.itemsize:
            raise DataError(f"{path}: expected polarity events of 8 bytes, got {packet['event_bytes']}")
        raw = np.frombuffer(body, dtype=_POLARITY_EVENT)
        data = raw["data"][raw["data"] & 1 == 1].astype(np.int64)
        time_us = raw["time_us"][raw["data"] & 1 == 1].astype(np.int64) + (int(packet["overflows"]) << 31)
        parts.append(Events(data >> 17 & 0x7FFF, data >> 2 & 0x7FFF, (data & 2) != 0, time_us))
    if not parts:
        raise DataError(f"{path}: the recording has no polarity events")
    return _check_bounds(path, Events(*(np.concatenate(column) for column in zip(*parts, strict=True))), sensor)


def _find_body(path: Path, content: bytes) -> int:
    end = content.find(_AEDAT_END)
    if not content.startswith(_AEDAT_FIRST) or end < 0:
        raise DataError(f"{path}: the AEDAT 3.1 header is missing or incomplete; the file begins with {content[:12]!r}")
    return content.index(b"\n", end) + 1 if b"\n" in content[end:] else len(content)


def _iter_packets(path: Path, content: bytes, start: int) -> Iterator[tuple[NDArray[np.void], bytes]]:
    while start < len(content):
        body = start + _PACKET.itemsize
        if body > len(content):
            raise DataError(f"{path}: the file is cut off in the header of a packet at byte {start}")
        header = np.frombuffer(content, dtype=_PACKET, count=1, offset=start)[0]
        start = body + int(header["events"]) * int(header["event_bytes"])
        if start > len(content):
            raise DataError(
                f"{path}: the file is cut off: expected {start - body} more bytes, got {len(content) - body}"
            )
        yield header, content[body:start]


def _check_bounds(path: Path, events: Events, sensor: int) -> Events:
    for name, values in (("column", events.x), ("row", events.y)):
        if len(values) and int(values.max()) >= sensor:
            raise DataError(f"{path}: expected a {name} below {sensor}, got {int(values.max())}")
    return events
