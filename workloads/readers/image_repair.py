"""Makes images readable whose pixels are sound, but which Pillow refuses: because of their end or their metadata."""

from __future__ import annotations

import io
import os
import struct
from typing import BinaryIO

from PIL import Image as Pillow

PNG_SIGNATURE = b"\x89PNG\r\n\x1a\n"
_END_OF_IMAGE, _START_OF_SCAN = b"\xff\xd9", b"\xff\xda"
_MAX_FILE_BYTES = 128 << 20
"""Larger files are not repaired, because that takes their size in memory."""
_PNG_PIXEL_CHUNKS = (b"IHDR", b"PLTE", b"tRNS", b"IDAT", b"IEND")


def complete_jpeg(file: BinaryIO, image: Pillow.Image) -> BinaryIO | None:
    """A JPEG that does not end with its end marker, with another end. None if it needs none.

    Pillow then reads the file if only its last bytes are missing, and refuses it if more is missing. Zeros at the end
    count as missing: an unfinished copy has them, and they would be decoded as noise.
    """
    file.seek(-2, os.SEEK_END)
    if file.read() == _END_OF_IMAGE or file.tell() > _MAX_FILE_BYTES:
        return None
    file.seek(0)
    content = file.read().rstrip(b"\0")
    if not image.info.get("progressive"):
        return io.BytesIO(content + bytes(32 + image.width * image.height // 200))  # fills about 1 % of the pixels
    header = content[content.rfind(_START_OF_SCAN) + 2 :][:16]
    scan = header[: int.from_bytes(header[:2], "big")]
    in_last_pass = len(scan) > 2 and scan[-2] == 63 and scan[-1] & 15 == 0  # the lowest bit of the finest detail
    return io.BytesIO(content + _END_OF_IMAGE if in_last_pass else content)


def strip_png_metadata(file: BinaryIO) -> BinaryIO | None:
    """A PNG with only the chunks that its pixels need. None if the file is no PNG."""
    if file.seek(0, os.SEEK_END) > _MAX_FILE_BYTES:
        return None
    file.seek(0)
    if file.read(len(PNG_SIGNATURE)) != PNG_SIGNATURE:
        return None
    content, stripped, start = memoryview(file.read()), io.BytesIO(), 0
    stripped.write(PNG_SIGNATURE)
    while start + 8 <= len(content):
        length, kind = struct.unpack_from(">I4s", content, start)
        if kind in _PNG_PIXEL_CHUNKS:
            stripped.write(content[start : start + length + 12])
        start += length + 12
    return stripped
