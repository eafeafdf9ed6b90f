"""Writes event recordings in each format, from its specification and event by event.

Events are (time in us, column, row, ON), in the order of time.
"""

import struct

import numpy as np


def evt2_words(events):
    """Prophesee's EVT 2.0: a word for each event, with the low 6 bits of its time."""
    high = None
    for time, x, y, on in events:
        if time >> 6 != high:
            high = time >> 6
            yield 8 << 28 | high & 0xFFFFFFF
        yield on << 28 | (time & 0x3F) << 22 | x << 11 | y


def evt21_words(events):
    """EVT 2.1: a mask of 32 pixels for events that share time, row and polarity."""
    high, groups = None, {}
    for time, x, y, on in events:
        groups.setdefault((time, y, on, x // 32), []).append(x % 32)
    for (time, y, on, group), offsets in groups.items():
        if time >> 6 != high:
            high = time >> 6
            yield (8 << 28 | high & 0xFFFFFFF) << 32
        yield (on << 28 | (time & 0x3F) << 22 | group * 32 << 11 | y) << 32 | sum(1 << offset for offset in offsets)


def evt3_words(events, repeat=50):
    """EVT 3.0: what has changed since the event before; neighbours of one time and row as groups of 12 and 8.

    Times are told again after `repeat` events, as cameras do.
    """
    state, waiting = {}, list(events)
    count = 0
    while waiting:
        time, x, y, on = waiting[0]
        for kind, value in ((8, time >> 12 & 0xFFF), (6, time & 0xFFF), (0, y)):
            if state.get(kind) != value or (kind != 0 and count % repeat == 0):
                yield kind << 12 | value
                state[kind] = value
                if kind == 8:
                    state.pop(6, None)
        run = [column for when, column, row, lit in waiting[:20] if (when, row, lit) == (time, y, on)]
        run = [column for column in run if x <= column < x + 20]
        if len(run) > 2 and run == sorted(set(run)) and [event[1] for event in waiting[: len(run)]] == run:
            yield 3 << 12 | on << 11 | x
            yield 4 << 12 | sum(1 << column - x for column in run if column < x + 12)
            yield 5 << 12 | sum(1 << column - x - 12 for column in run if column >= x + 12)
            del waiting[: len(run)]
        else:
            yield 2 << 12 | on << 11 | x
            del waiting[0]
        count += 1


def raw(version, events, columns=640, rows=480, geometry=True, legacy=False):
    """A RAW file of version 2, 21 or 3."""
    words, kind = {2: (evt2_words, "<u4"), 21: (evt21_words, "<u8"), 3: (evt3_words, "<u2")}[version]
    told = f";height={rows};width={columns}" if geometry else ""
    head = f"% date 2024-01-02 03:04:05\n% format EVT{version}{told}{';endianness=legacy' if legacy else ''}\n% end\n"
    body = np.array(list(words(events)), kind)
    if legacy:
        body = (body << np.uint64(32) | body >> np.uint64(32)).astype(kind)
    return head.encode() + body.tobytes()


def dat(events, columns=304, rows=240):
    """A DAT file."""
    head = f"% Data file containing CD events\n% Version 2\n% Width {columns}\n% Height {rows}\n".encode()
    return head + b"\x0c\x08" + b"".join(struct.pack("<II", t, on << 28 | y << 14 | x) for t, x, y, on in events)


def aedat2(events, chip="ch.unizh.ini.jaer.chip.retina.DVS128", sides=(128, 128), other=()):
    """An AEDAT 2 file of a DVS128, DVS640 or DAVIS, whose origin is the lower right corner; `other` are addresses."""
    columns, rows = sides
    head = f"#!AER-DAT2.0\r\n# This is a raw AE data file\r\n# AEChip: {chip}\r\n#End Of ASCII Header\r\n".encode()
    body = b"".join(struct.pack(">II", address, 0) for address in other)
    for time, x, y, on in events:
        left, up = columns - 1 - x, rows - 1 - y
        address = up << 8 | left << 1 | (1 - on) if "DVS128" in chip else up << 22 | left << 12 | on << 11
        address = up << 11 | left << 1 | on if "DVS640" in chip else address
        body += struct.pack(">II", address, time & 0xFFFFFFFF)
    return head + body


def aedat3_packet(kind, pairs, overflows=0, event_bytes=8):
    """One AEDAT 3.1 packet of (data, time) pairs."""
    head = struct.pack("<HHIIIIII", kind, 1, event_bytes, 4, overflows, len(pairs), len(pairs), len(pairs))
    return head + b"".join(struct.pack("<II", data, time) for data, time in pairs)


def aedat3(events, source="DVS128", form="RAW"):
    """An AEDAT 3.1 file."""
    head = f"#!AER-DAT3.1\r\n#Format: {form}\r\n#Source 1: {source}\r\n#!END-HEADER\r\n".encode()
    return head + aedat3_packet(1, [(x << 17 | y << 2 | on << 1 | 1, time) for time, x, y, on in events])


def _table(identifier, fields, tail=b""):
    """A FlatBuffer of one table: size, root, identifier, the table's fields, and what they point to.

    Args:
        identifier: four letters.
        fields: bytes of each, of 4 or 8; None points to the tail.
        tail: a string or vector with its length.
    """
    offsets, size = [], 4
    for field in fields:
        offsets.append(size)
        size += len(field) if field else 4
    vtable = struct.pack(f"<HH{len(fields)}H", 4 + 2 * len(fields), size, *offsets)
    vtable = vtable.rjust(-(-len(vtable) // 8) * 8, b"\0")
    at = 8 + len(vtable)  # of the table, from after the size
    body = struct.pack("<i", 4 + 2 * len(fields))
    pad = -(at + size + 4) % 8  # a vector's elements come at multiples of 8 from here
    for offset, field in zip(offsets, fields, strict=True):
        body += field or struct.pack("<I", size + pad - offset)
    content = struct.pack("<I", at) + identifier + vtable + body + bytes(pad) + tail
    return struct.pack("<I", len(content)) + content


def aedat4(events, columns=346, rows=260, packets=2):
    """An AEDAT 4 file without compression, with a stream of triggers before that of events."""
    text = (
        '<dv version="2.0"><node name="outInfo" path="/outInfo/">'
        '<node name="0" path="/outInfo/0/"><attr key="typeIdentifier" type="string">TRIG</attr></node>'
        '<node name="1" path="/outInfo/1/"><attr key="typeIdentifier" type="string">EVTS</attr>'
        f'<node name="info" path="/outInfo/1/info/"><attr key="sizeX" type="int">{columns}</attr>'
        f'<attr key="sizeY" type="int">{rows}</attr></node></node></node></dv>'
    ).encode()
    tail = struct.pack("<I", len(text)) + text + b"\0"
    content = b"#!AER-DAT4.0\r\n" + _table(b"IOHE", [struct.pack("<i", 0), struct.pack("<q", -1), None], tail)
    for part in np.array_split(np.array(events, dtype=np.int64), packets):
        elements = b"".join(struct.pack("<qhh?3x", *row) for row in part.tolist())
        packet = _table(b"EVTS", [None], struct.pack("<I", len(part)) + elements)
        content += struct.pack("<II", 1, len(packet)) + packet
    return content
