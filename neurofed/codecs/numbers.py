"""Compresses a table of metrics, which could otherwise be larger than a compressed update.

Names and values are deflated (RFC 1951) with a dictionary of common names. Whole numbers are kept exactly; others are
rounded to float32, that is to seven digits.

    bytes     what
    2         how many
    rest      deflated: names, with a zero behind each; a byte for each, 1 for a whole number; 8 bytes for each whole
              number; 4 bytes for each other
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Mapping

import numpy as np

from neurofed import metrics
from neurofed.errors import DataError

MAX_METRICS = 4096
_MAX_BYTES = MAX_METRICS * 64
_HEADER = struct.Struct("<H")
_RAW_DEFLATE_WBITS = -15
"""Deflate without zlib's header and checksum, because chunks have their own checksum."""
_ENERGY_COMPONENTS = ("multiply", "add", "register", "sram", "neuron", "control", "leakage", "dram")
_COMMON_METRIC_NAMES = (
    metrics.ACCURACY, f"{metrics.SPIKE_RATE}/layer", f"{metrics.GRADIENT_DENSITY}/layer",
    *(f"{metrics.CORE_BUSY}/{core:02}" for core in range(20)), metrics.TRAIN_S,
    *(f"{metrics.ENERGY_J}/{engine}/{part}" for engine in metrics.ENGINES for part in _ENERGY_COMPONENTS),
    *(f"{metrics.DRAM_BYTES}/{name}" for name in ("input", "membrane", "optimizer", "spikes", "gradient", "weight")),
    *(f"{metrics.CYCLES}/{engine}" for engine in metrics.ENGINES),
    *(f"{name}/{e}" for e in metrics.ENGINES[:3] for name in (metrics.OPS_DENSE, metrics.OPS_EXECUTED)),
    metrics.NUM_EXAMPLES, metrics.LOSS, metrics.SPIKE_RATE, metrics.STEPS, metrics.ENERGY_J, metrics.DRAM_BYTES,
    metrics.CYCLES, metrics.CHIP_S, metrics.LINK_BYTES_PER_S, metrics.LINK_PJ_PER_BIT,
)  # fmt: skip
_DEFLATE_DICTIONARY = b"".join(name.encode() + b"\0" for name in _COMMON_METRIC_NAMES)
"""Part of the format: a changed name would change the meaning of older bytes."""

Numbers = Mapping[str, float | int]


def pack(table: Numbers) -> bytes:
    """Write a table.

    Raises:
        DataError: if it has too many names, or a name contains a zero byte.
    """
    if len(table) > MAX_METRICS or any("\0" in name for name in table):
        raise DataError(
            f"cannot pack {len(table)} metrics: at most {MAX_METRICS} are allowed, and no name may contain a zero byte"
        )
    whole = [type(value) is int for value in table.values()]
    with np.errstate(over="ignore"):
        text = b"".join(
            (
                b"".join(name.encode() + b"\0" for name in table),
                bytes(whole),
                np.array([v for v in table.values() if type(v) is int], "<i8").tobytes(),
                np.array([v for v in table.values() if type(v) is not int], "<f4").tobytes(),
            )
        )
    deflate = zlib.compressobj(9, zlib.DEFLATED, _RAW_DEFLATE_WBITS, zdict=_DEFLATE_DICTIONARY)
    return _HEADER.pack(len(table)) + deflate.compress(text) + deflate.flush()


def unpack(data: bytes) -> dict[str, float | int]:
    """Read a table from untrusted bytes.

    Raises:
        DataError: if the bytes are not a valid table.
    """
    if len(data) < _HEADER.size:
        raise DataError(f"expected packed metrics of at least {_HEADER.size} bytes, got {len(data)}")
    (count,) = _HEADER.unpack_from(data)
    text = _inflate(data[_HEADER.size :])
    names = text.split(b"\0", count)
    if count > MAX_METRICS or len(names) != count + 1:
        raise DataError(f"expected {count} names of packed metrics, at most {MAX_METRICS}, got {len(names) - 1}")
    whole, values = names[count][:count], names[count][count:]
    integers = sum(whole)
    if len(whole) != count or set(whole) - {0, 1} or len(values) != 8 * integers + 4 * (count - integers):
        raise DataError(f"the packed metrics are malformed: {len(values)} bytes do not hold {count} values")
    read = iter(np.frombuffer(values[: 8 * integers], "<i8").tolist())
    rest = iter(np.frombuffer(values[8 * integers :], "<f4").tolist())
    try:
        table = {n.decode(): next(read) if w else next(rest) for n, w in zip(names[:count], whole, strict=True)}
    except UnicodeDecodeError:
        raise DataError("the name of a packed metric is not valid UTF-8") from None
    if len(table) != count:
        raise DataError("the packed metrics contain a name twice")
    return table


def _inflate(data: bytes) -> bytes:
    """Inflate bytes, up to the largest valid size of a table.

    Raises:
        DataError: if the result is too large, or the bytes are incomplete.
    """
    inflate = zlib.decompressobj(_RAW_DEFLATE_WBITS, zdict=_DEFLATE_DICTIONARY)
    try:
        text = inflate.decompress(data, _MAX_BYTES)
    except zlib.error as error:
        raise DataError(f"cannot decompress the packed metrics: {error}") from None
    if not inflate.eof or inflate.unused_data:
        raise DataError(f"the packed metrics are incomplete, or larger than {_MAX_BYTES} bytes")
    return text
