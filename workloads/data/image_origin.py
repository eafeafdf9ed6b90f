"""The record in an enlarged file of what it was made from. It is an XMP packet, which editors keep or ignore."""

from __future__ import annotations

import hashlib
import re
from pathlib import Path
from typing import Final, NamedTuple

from neurofed.errors import DataError
from workloads.readers import video_writer
from workloads.readers.images import open_image
from workloads.readers.video_stream import convert_video_errors, open_container

_PACKET: Final = (
    '<x:xmpmeta xmlns:x="adobe:ns:meta/"><rdf:RDF xmlns:rdf="http://www.w3.org/1999/02/22-rdf-syntax-ns#">'
    '<rdf:Description rdf:about="" xmlns:neurofed="urn:neurofed:upscale:1" neurofed:image="{}" neurofed:model="{}"/>'
    "</rdf:RDF></x:xmpmeta>"
)
_VALUES: Final = re.compile(rb'neurofed:image="([0-9a-f]{64})"\s+neurofed:model="([0-9a-f]{64}-x[0-9][a-z-]*)"')
_VIDEO_TAG: Final = "neurofed"


class ImageOrigin(NamedTuple):
    """The SHA-256 of the original's file, and that of the model's weights with the factor, such as `...-x4`.

    `-denoised` or `-with-noise` follows if the user has chosen that.
    """

    image: str
    model: str

    @classmethod
    def of_source(cls, source: Path, model: str) -> ImageOrigin:
        """That of a new result. Raises `DataError` if the original cannot be read."""
        try:
            with source.open("rb") as file:
                return cls(hashlib.file_digest(file, "sha256").hexdigest(), model)
        except OSError as error:
            raise DataError(f"{source}: cannot be read: {error}") from None

    @classmethod
    def read(cls, result: Path) -> ImageOrigin | None:
        """None if the file has no record, or cannot be read. No pixel is decoded."""
        try:
            packet = _read_packet(result)
        except DataError:
            return None
        found = _VALUES.search(packet) if isinstance(packet, bytes) else None
        return cls(found[1].decode(), found[2].decode()) if found else None

    def encode(self) -> bytes:
        """The packet."""
        return _PACKET.format(*self).encode()

    def encode_tags(self) -> dict[str, str]:
        """The packet as the tags of a video."""
        return {_VIDEO_TAG: self.encode().decode()}


def _read_packet(result: Path) -> object:
    if result.suffix.lower() == video_writer.ENDING:
        with convert_video_errors(result), open_container(f"file:{result}", format="mp4") as video:
            return video.metadata.get(_VIDEO_TAG, "").encode()
    with open_image(result) as image:
        return image.info.get("xmp")
