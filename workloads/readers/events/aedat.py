"""AEDAT, the files of iniVation's cameras and of jAER: versions 2, 3.1 and 4."""

from __future__ import annotations

import importlib.util
import io
import re
import subprocess
import sys
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np

from ..host import NPY_LOCK, ConfigError, DataError, install_command
from .common import MAX_EVENTS, ReaderResult, Sensor, concatenate_events, parse_text_header, read_words, unwrap_clock
from .frames import Events, Integers
from .packed import read_aedat31

_CAMERA: Final = re.compile(r"(dvs|davis|tmpdiff)\D{0,3}(\d{3})", re.IGNORECASE)
_SENSORS: Final = {
    "128": Sensor(128, 128),
    "208": Sensor(192, 208),
    "240": Sensor(180, 240),
    "346": Sensor(260, 346),
    "640": Sensor(480, 640),
}
"""Size of the sensor, by the number in the camera's name."""
_RECORD: Final = np.dtype([("address", ">u4"), ("time_us", ">u4")])
_ANY_SIDE: Final = 1 << 15
_DECODER_SCRIPT: Final = """
import sys
sys.path[:] = [sys.argv[1], *filter(None, sys.path)]  # the folder of our packages in place of the working folder
import importlib
importlib.import_module(sys.argv[2]).write_events(sys.argv[3])
"""


class _AddressBits(NamedTuple):
    """The meaning of the bits in an address of AEDAT 2. Each value is a mask.

    Attributes:
        column: counted from the right.
        row: counted from the bottom.
        polarity: the bit that tells ON from OFF.
        on: its value in an ON event.
        other: an address with one of these bits is no event.
    """

    column: int
    row: int
    polarity: int
    on: int
    other: int


_DAVIS_BITS: Final = _AddressBits(0x3FF << 12, 0x1FF << 22, 1 << 11, on=1 << 11, other=1 << 31 | 1 << 10)
_DVS_BITS: Final = {
    _SENSORS["128"]: _AddressBits(0x7F << 1, 0x7F << 8, 1, on=0, other=1 << 31 | 1 << 15),
    _SENSORS["640"]: _AddressBits(0x3FF << 1, 0x3FF << 11, 1, on=1, other=1 << 31),
}
"""A DVS of another size has the bits of a DAVIS."""


def read_v2(path: Path, sensor: Sensor | None) -> ReaderResult:
    """Read AEDAT 2: records of a 32-bit address and a 32-bit time in microseconds, big-endian."""
    content = path.read_bytes()
    lines, offset = parse_text_header(content, b"#", "end of ascii header")
    camera = next((line for line in lines if line.lower().startswith("aechip")), "")
    sensor = _look_up_sensor(camera) or sensor
    if sensor is None:
        raise DataError(
            f"{path}: the camera {camera!r} is not a DVS128, DVS640 or DAVIS: set workload.sensor=COLUMNSxROWS in the "
            "run that trains the model"
        )
    records = read_words(path, content, offset, _RECORD)
    address, time = records["address"].astype(np.int64), unwrap_clock(records["time_us"].astype(np.int64), 32)
    bits = _DAVIS_BITS if _is_davis(camera, address) else _DVS_BITS.get(sensor, _DAVIS_BITS)
    is_event = address & bits.other == 0
    columns, rows = _select_bits(address, bits.column), _select_bits(address, bits.row)
    if bits is _DAVIS_BITS and is_event.any() and not rows[is_event].any():
        raise DataError(
            f"{path}: the addresses have no rows where a DAVIS of {sensor} pixels has them: check the file's camera "
            "and workload.sensor. Of other cameras, AEDAT 2 is read only for a DVS128 and a DVS640"
        )
    events = Events(sensor.columns - 1 - columns, sensor.rows - 1 - rows, address & bits.polarity == bits.on, time)
    return concatenate_events(path, [events.where(is_event)]), sensor


def _is_davis(camera: str, address: Integers) -> bool:
    """The size does not tell, because a DAVIS can have that of a DVS. But no DVS uses the bits of a DAVIS's row."""
    if "davis" in camera.lower():
        return True
    if _look_up_sensor(camera):
        return False
    rows = address[address & _DAVIS_BITS.other == 0] & _DAVIS_BITS.row
    return bool(2 * np.count_nonzero(rows) > len(rows))


def _select_bits(address: Integers, mask: int) -> Integers:
    return (address & mask) // (mask & -mask)


def read_v3(path: Path, _sensor: Sensor | None) -> ReaderResult:
    """Read AEDAT 3.1, see `read_aedat31`."""
    with path.open("rb") as file:
        lines, _ = parse_text_header(file.read(1 << 16), b"#", "!end-header")
    compressed = [line for line in lines if line.startswith("Format") and not line.endswith("RAW")]
    if compressed:
        raise DataError(f"{path}: AEDAT 3.1 with {compressed[0]!r} is not supported; save it with 'Format: RAW'")
    camera = next((line for line in lines if line.startswith("Source")), "")
    return concatenate_events(path, [read_aedat31(path, _ANY_SIDE)]), _look_up_sensor(camera)


def read_v4(path: Path, _sensor: Sensor | None) -> ReaderResult:
    """Read AEDAT 4 with the package `aedat`. If there are several cameras, the first one is read.

    The decoder runs in a process of its own, because some damaged files make it end its process.
    """
    if importlib.util.find_spec("aedat") is None:
        raise ConfigError(f"AEDAT 4 files need a package: run {install_command('events')}")
    root = Path(__file__).parents[__name__.count(".")]
    command = [sys.executable, "-c", _DECODER_SCRIPT, str(root), __name__, str(path)]
    process = subprocess.run(command, capture_output=True, check=False)
    if process.returncode:
        last_line = process.stderr.decode(errors="replace").rstrip("\n").rpartition("\n")[2]
        reason = last_line if process.returncode > 0 else "the file is damaged"
        raise DataError(f"{path}: cannot be read as AEDAT 4: {reason}")
    stream = io.BytesIO(process.stdout)
    with NPY_LOCK:
        rows, columns = np.load(stream, allow_pickle=False).tolist()
        table = np.load(stream, allow_pickle=False)
    x, y, time = (table[name].astype(np.int64) for name in ("x", "y", "t"))
    return Events(x, y, table["on"], time), Sensor(rows, columns)


def write_events(path: str) -> None:
    """Write an AEDAT 4 file to standard output as two arrays: the sensor's rows and columns, and the events."""
    import aedat

    decoder = aedat.Decoder(path)
    streams = {stream_id: stream for stream_id, stream in decoder.id_to_stream().items() if stream["type"] == "events"}
    if not streams:
        raise SystemExit("the file has no stream of events")
    first, parts, count = min(streams), [], 0
    for packet in decoder:
        if packet["stream_id"] == first:
            parts.append(packet["events"])
            count += len(parts[-1])
        if count > MAX_EVENTS:
            raise SystemExit(f"more than {MAX_EVENTS} events: cut the recording")
    if not parts:
        raise SystemExit("no events")
    np.save(sys.stdout.buffer, [streams[first]["height"], streams[first]["width"]])
    np.save(sys.stdout.buffer, np.concatenate(parts))


def _look_up_sensor(camera: str) -> Sensor | None:
    match = _CAMERA.search(camera)
    return _SENSORS.get(match[2]) if match else None
