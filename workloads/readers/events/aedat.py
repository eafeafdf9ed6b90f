"""AEDAT, the files of iniVation's cameras and of jAER: versions 2, 3.1 and 4."""

from __future__ import annotations

import importlib.util
import io
import re
import subprocess
import sys
from pathlib import Path
from typing import Final

import numpy as np

from ..host import NPY_LOCK, ConfigError, DataError, install_command
from .common import MAX_EVENTS, ReaderResult, Sensor, concatenate_events, parse_text_header, read_words, unwrap_clock
from .frames import Events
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
import importlib, sys
sys.path.insert(0, sys.argv[1])  # the folder of our packages, because the working folder may have others of that name
importlib.import_module(sys.argv[2]).write_events(sys.argv[3])
"""


def read_v2(path: Path, sensor: Sensor | None) -> ReaderResult:
    """Read AEDAT 2: records of a 32-bit address and a 32-bit time in microseconds, big-endian.

    | address of | ON if | column bits | row bits | not an event if |
    |---|---|---|---|---|
    | a DVS128 | bit 0 is 0 | 1 to 7 | 8 to 14 | bit 15 or 31 |
    | a DAVIS | bit 11 is 1 | 12 to 21 | 22 to 30 | bit 10 or 31 |

    Columns are counted from the right and rows from the bottom.
    """
    content = path.read_bytes()
    lines, offset = parse_text_header(content, b"#", "end of ascii header")
    camera = next((line for line in lines if line.lower().startswith("aechip")), "")
    sensor = _look_up_sensor(camera) or sensor
    if sensor is None:
        raise DataError(f"{path}: the camera {camera!r} is not a DVS128 or DAVIS: set workload.sensor")
    records = read_words(path, content, offset, _RECORD)
    address, time = records["address"].astype(np.int64), unwrap_clock(records["time_us"].astype(np.int64), 32)
    if sensor == _SENSORS["128"] and "davis" not in camera.lower():
        events = Events(address >> 1 & 0x7F, address >> 8 & 0x7F, address & 1 == 0, time)
        events = events.where(address & 0x80008000 == 0)
    else:
        events = Events(address >> 12 & 0x3FF, address >> 22 & 0x1FF, address >> 11 & 1 == 1, time)
        events = events.where(address & 0x80000400 == 0)
    flipped = events._replace(x=sensor.columns - 1 - events.x, y=sensor.rows - 1 - events.y)
    return concatenate_events(path, [flipped]), sensor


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
    command = [sys.executable, "-P", "-c", _DECODER_SCRIPT, str(root), __name__, str(path)]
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
