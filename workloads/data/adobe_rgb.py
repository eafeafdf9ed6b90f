"""A colour profile for photos in Adobe RGB. Cameras mark them only in the EXIF data, which few viewers look at."""

from __future__ import annotations

import struct
from typing import Final

_D50: Final = (0.96420, 1.0, 0.82491)
_PRIMARIES: Final = {
    b"r": (0.60974, 0.31111, 0.01947),
    b"g": (0.20528, 0.62567, 0.06087),
    b"b": (0.14919, 0.06322, 0.74457),
}
"""In XYZ, adapted to the white point D50."""
_GAMMA_256THS: Final = 563
_NAME: Final = b"Compatible with Adobe RGB (1998)\0"
_CREATED: Final = (2027, 1, 1, 0, 0, 0)
_HEADER: Final = struct.Struct(">I4xB3x4s4s4s6H4s28x12s48x")
_ENTRY: Final = struct.Struct(">4sII")


def build_profile() -> bytes:
    """A display profile of ICC version 2, with a matrix and a gamma curve."""
    tags = {
        b"desc": struct.pack(f">4s4xI{len(_NAME)}s78x", b"desc", len(_NAME), _NAME),
        b"cprt": b"text\0\0\0\0No copyright\0",
        b"wtpt": b"XYZ \0\0\0\0" + _encode_xyz(_D50),
    }
    for channel, primary in _PRIMARIES.items():
        tags[channel + b"XYZ"] = b"XYZ \0\0\0\0" + _encode_xyz(primary)
        tags[channel + b"TRC"] = struct.pack(">4s4xIH", b"curv", 1, _GAMMA_256THS)
    table = struct.pack(">I", len(tags))
    start = _HEADER.size + len(table) + len(tags) * _ENTRY.size
    body = b""
    for name, content in tags.items():
        table += _ENTRY.pack(name, start + len(body), len(content))
        body += content + bytes(-len(content) % 4)
    header = _HEADER.pack(start + len(body), 2, b"mntr", b"RGB ", b"XYZ ", *_CREATED, b"acsp", _encode_xyz(_D50))
    return header + table + body


def _encode_xyz(colour: tuple[float, float, float]) -> bytes:
    return struct.pack(">3i", *(round(value * 65536) for value in colour))
