"""Reads Prophesee's files: RAW with events as EVT 2.0, 2.1 or 3.0, and DAT.

Both begin with lines `% KEYWORD VALUE`. RAW contains the words that the camera sent. They are read in blocks. A block
begins with those words of the previous block that are still valid.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from ..host import DataError
from .common import (
    MAX_OUTSIDE_FRACTION,
    ReaderResult,
    Sensor,
    concatenate_events,
    find_inside,
    parse_text_header,
    read_words,
    unwrap_clock,
)
from .frames import Events, Integers

Words = NDArray[np.uint32]
Shorts = NDArray[np.uint16]

_BLOCK_WORDS: Final = 1 << 18
"""Number of words that are read at once."""
_TIME_HIGH: Final = 8
"""Type of the words with the high bits of a time. It is the same in all versions."""
_EVT3_Y, _EVT3_X, _EVT3_BASE, _EVT3_12, _EVT3_8, _EVT3_LOW = 0, 2, 3, 4, 5, 6
_DAT_EVENT: Final = np.dtype([("time_us", "<u4"), ("data", "<u4")])
_DAT_KINDS: Final = (0x00, 0x0C)
"""Types of events for changes of brightness."""


class _Camera(NamedTuple):
    """What older files do not contain. `version` is that of the events, as from `_parse_version`."""

    sensor: Sensor
    version: str


_ATIS, _VGA, _HD = Sensor(240, 304), Sensor(480, 640), Sensor(720, 1280)
_CAMERAS: Final = {
    **dict.fromkeys((21, 23, 25, 28, 29, 33, 34, 35, 41, 151, 153, 161, 162), _Camera(_VGA, "2")),
    **dict.fromkeys((26, 31, 39), _Camera(_HD, "2")),
    40: _Camera(_VGA, "3"),
    **dict.fromkeys((30, 46, 48, 49, 50), _Camera(_HD, "3")),
}
"""Cameras by `system_ID`, as Prophesee's OpenEB knows them."""
_SENSORS: Final = {"genx?320": Sensor(320, 320), "imx6[34]7": Sensor(512, 640), "imx6[34]6|gen4": _HD, "gen3": _VGA}
_FIRST_LITTLE_ENDIAN_ID: Final = 55


def read(path: Path, sensor: Sensor | None) -> ReaderResult:
    """Read a RAW or DAT file. If it does not contain the size of the sensor, that of its camera is used."""
    content = path.read_bytes()
    lines, at = parse_text_header(content, b"% ", "end")
    header = {key.lower(): value.strip() for key, _, value in (line.partition(" ") for line in lines)}
    camera, version = _find_camera(header), _parse_version(header)
    encoding = header.get("format") or header.get("evt")
    if not encoding and camera and "version" not in header and path.suffix.lower() != ".dat":
        version = camera.version
    usual = camera.sensor if camera else None
    if version == "3":
        events = concatenate_events(path, _decode_evt3(read_words(path, content, at, "<u2")))
    elif version == "2":
        events = concatenate_events(path, _decode_evt2(read_words(path, content, at, "<u4")))
    elif version == "21":
        halves = read_words(path, content, at, "<u8").view("<u4").reshape(-1, 2)
        first = 0 if _has_legacy_order(header) else 1
        events = concatenate_events(path, _decode_evt2(halves[:, first], halves[:, 1 - first]))
    elif encoding:
        raise DataError(f"{path}: the encoding {encoding!r} is not supported; save it as EVT 2.0, 2.1 or 3.0")
    else:
        events, is_version_1 = _decode_dat(path, content, at, header.get("version", ""))
        usual = _ATIS if is_version_1 else usual
    if sensor and (~find_inside(events, sensor)).sum() <= MAX_OUTSIDE_FRACTION * len(events.x):
        usual = sensor  # the user may know better, for example of a cropped recording
    return events, _parse_sensor(header) or usual


def _parse_system_id(header: dict[str, str]) -> int:
    """The number of Prophesee's camera, or 0. The numbers of other makers mean something else."""
    makers = {value.lower() for key, value in header.items() if key.endswith("integrator_name")}
    number = header.get("system_id", "")
    return int(number) if makers <= {"prophesee"} and re.fullmatch(r"\d{1,10}", number) else 0


def _find_camera(header: dict[str, str]) -> _Camera | None:
    """The camera, from its number, or else from the name of its sensor or driver."""
    if camera := _CAMERAS.get(_parse_system_id(header)):
        return camera
    names = f"{header.get('sensor_name')} gen{header.get('sensor_generation')} {header.get('plugin_name')}".lower()
    return next((_Camera(sensor, "") for name, sensor in _SENSORS.items() if re.search(name, names)), None)


def _has_legacy_order(header: dict[str, str]) -> bool:
    """Whether the upper half of each word of EVT 2.1 comes first, as older cameras send it."""
    stated = _parse_format_options(header).get("endianness") or header.get("endianness")
    return stated == "legacy" if stated else 0 < _parse_system_id(header) < _FIRST_LITTLE_ENDIAN_ID


def _parse_format_options(header: dict[str, str]) -> dict[str, str]:
    return dict(part.partition("=")[::2] for part in header.get("format", "").split(";"))


def _parse_version(header: dict[str, str]) -> str:
    """The version of the events without dots and zeros, such as "21". Empty if the file does not contain it."""
    match = re.match(r"EVT(\d+)\b", header.get("format", "")) or re.match(r"([\d.]+)", header.get("evt", ""))
    return match[1].replace(".", "").rstrip("0") if match else ""


def _parse_sensor(header: dict[str, str]) -> Sensor | None:
    """The size of the sensor: `geometry 640x480`, `format EVT3;height=480;width=640`, or `Width` and `Height`."""
    parts = _parse_format_options(header)
    columns, _, rows = header.get("geometry", "").partition("x")
    sides = (
        parts.get("height") or rows or header.get("height", ""),
        parts.get("width") or columns or header.get("width", ""),
    )
    return Sensor(int(sides[0]), int(sides[1])) if all(re.fullmatch(r"\d{1,5}", side) for side in sides) else None


def _decode_evt2(heads: Words, valid: Words | None = None) -> Iterator[Events]:
    """Events of 32 bits: type (4), time (6), column (11), row (11).

    Events of EVT 2.1 have 32 more bits, which say which of the 32 pixels from that column on have an event. Times
    have 34 bits and restart every 4.8 hours.
    """
    carried, restarts = heads[:0], 0
    for start in range(0, len(heads), _BLOCK_WORDS):
        block = np.concatenate((carried, heads[start : start + _BLOCK_WORDS]))
        kind = block >> 28
        high = np.flatnonzero(kind == _TIME_HIGH)
        time_index = np.cumsum(kind == _TIME_HIGH) - 1
        at = np.flatnonzero((kind <= 1) & (time_index >= 0))  # events before the first time word have no time
        offset: Integers = np.zeros(len(at), np.int64)
        if valid is not None:
            which, offset = _find_set_bits(valid[start - len(carried) + at])
            at = at[which]
        word = block[at].astype(np.int64)
        coarse = unwrap_clock(block[high].astype(np.int64) & 0xFFFFFFF, 28) + (restarts << 28)
        time = coarse[time_index[at]] << 6 | word >> 22 & 0x3F
        yield Events((word >> 11 & 0x7FF) + offset, word & 0x7FF, word >> 28 == 1, time)
        if len(high):
            carried, restarts = block[high[-1:]], int(coarse[-1]) >> 28


def _decode_evt3(words: Shorts) -> Iterator[Events]:
    """Events from words of 16 bits: a type (4) and a content (12). Each word changes one property of the next events.

    Times have 24 bits and restart every 17 seconds. A group has up to 12 events of one row, from its base column on.
    """
    carried, overflows = words[:0], 0
    for start in range(0, len(words), _BLOCK_WORDS):
        block = np.concatenate((carried, words[start : start + _BLOCK_WORDS]))
        kind = block >> 12
        low: NDArray[Any] = block & 0xFFF
        row, base, fine = (_find_latest(kind == which) for which in (_EVT3_Y, _EVT3_BASE, _EVT3_LOW))
        coarse, since, overflows = _decode_evt3_high_time(kind == _TIME_HIGH, low, overflows)
        single = kind == _EVT3_X
        width = np.where(kind == _EVT3_12, 12, np.where(kind == _EVT3_8, 8, 0))
        passed = np.cumsum(width)
        column = (low[base] & 0x7FF) + passed - passed[base]
        at = np.flatnonzero((single | (width > 0) & (base >= 0)) & (row >= 0) & (since >= 0))
        masks = np.where(single[at], 1, low[at] & ((1 << width[at]) - 1))
        which, offset = _find_set_bits(masks.astype("<u2"))
        at = at[which]
        x = np.where(single[at], low[at] & 0x7FF, column[at] - width[at] + offset)
        on = low[np.where(single[at], at, base[at])] >> 11 == 1
        time = coarse[at] + np.where(fine[at] > since[at], low[fine[at]], 0)
        yield Events(x.astype(np.int64), (low[row[at]] & 0x7FF).astype(np.int64), on, time)
        carried = _carry_evt3_state(block, (row[-1], base[-1], fine[-1], since[-1]), int(column[-1]))


def _decode_evt3_high_time(high: NDArray[np.bool_], low: Shorts, overflows: int) -> tuple[Integers, Integers, int]:
    """For each word: the high part of the time in microseconds, and the word that set it. Also counts restarts."""
    at = np.flatnonzero(high)
    parts = low[at].astype(np.int64)
    overflow_counts = overflows + np.cumsum(np.diff(parts, prepend=parts[:1]) < -2048)
    times, changed = np.zeros(len(low), np.int64), np.zeros(len(low), bool)
    times[at] = overflow_counts << 24 | parts << 12
    changed[at] = np.diff(parts, prepend=-1) != 0
    since = _find_latest(changed)
    return times[since], since, int(overflow_counts[-1]) if len(at) else overflows


def _carry_evt3_state(block: Shorts, places: tuple[int, ...], column: int) -> Shorts:
    """The words that are still valid after a block: time, row, and base column, moved on by the groups read so far."""
    row, base, fine, since = places
    kept = [block[place] for place in (since, fine if fine > since else -1, row) if place >= 0]
    if base >= 0:
        kept.append(block[base] & 0xF800 | min(column, 0x7FF))
    return np.array(kept, block.dtype)


def _find_latest(where: NDArray[np.bool_]) -> Integers:
    """For each word, the position of the latest word so far for which `where` is true; -1 before the first."""
    return np.maximum.accumulate(np.where(where, np.arange(len(where)), -1))


def _find_set_bits(masks: NDArray[np.unsignedinteger]) -> tuple[Integers, Integers]:
    """The set bits, from the lowest, as numbers of the mask and of the bit."""
    octets = masks.view(np.uint8).reshape(len(masks), masks.itemsize)
    which, bit = np.nonzero(np.unpackbits(octets, axis=1, bitorder="little"))
    return which, bit


def _decode_dat(path: Path, content: bytes, at: int, version: str) -> tuple[Events, bool]:
    """The events of a DAT file, and whether it has version 1.

    An event has 8 bytes: time (32), column (14), row (14), ON (4); in version 1 column (9), row (8), ON (1). Two bytes
    before the events are their type and size.
    """
    kind, size = content[at : at + 2].ljust(2, b"\xff")
    if kind not in _DAT_KINDS or size != _DAT_EVENT.itemsize:
        raise DataError(
            f"{path}: expected a RAW file, or a DAT file with events of type 0 or 12 and 8 bytes, got type {kind} and "
            f"{size} bytes"
        )
    records = read_words(path, content, at + 2, _DAT_EVENT)
    data = records["data"].astype(np.int64)
    time = unwrap_clock(records["time_us"].astype(np.int64), 32)
    is_version_1 = version in ("0", "1") if version else not (data >> 18).any()
    if is_version_1:
        events = Events(data & 0x1FF, data >> 9 & 0xFF, data >> 17 & 1 == 1, time)
    else:
        events = Events(data & 0x3FFF, data >> 14 & 0x3FFF, data >> 28 == 1, time)
    return concatenate_events(path, [events]), is_version_1
