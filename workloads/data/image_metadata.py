"""Carries the colour space, EXIF data, texts and DPI of an image file over to an upright, resized copy."""

from __future__ import annotations

import math
import re
import struct
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from PIL import Image as Pillow
from PIL.ExifTags import IFD, Base
from PIL.PngImagePlugin import PngImageFile, PngInfo

from workloads.data import adobe_rgb
from workloads.notices import warn_once
from workloads.readers.images import PILLOW_ERRORS

_DESCRIPTIVE_TAGS = (
    *(Base.DocumentName, Base.ImageDescription, Base.Make, Base.Model, Base.Software, Base.DateTime, Base.Artist),
    *(Base.HostComputer, Base.Copyright, Base.Rating, Base.RatingPercent),
    *(Base.XPTitle, Base.XPComment, Base.XPAuthor, Base.XPKeywords, Base.XPSubject),
)
"""The other tags of the first directory say how the original's pixels are stored, such as their orientation."""
_FORMATS_WITH_METADATA = ("AVIF", "HEIF", "JPEG", "MPO", "PNG", "TIFF", "WEBP")
_FORMATS_WITH_DPI = ("BMP", "JPEG", "MPO", "PCX", "PDF", "PNG", "TIFF")
_NON_RGB_MODES = ("CMYK", "LAB")
"""Colour modes whose colour profile does not fit the RGB image that they are converted to."""
_TURNED_ORIENTATIONS = (5, 6, 7, 8)
_COLOUR_CHUNKS = {b"cICP": 4, b"sRGB": 1, b"gAMA": 4, b"cHRM": 32}
"""The chunks in which a PNG file states its colour space without a profile, and their lengths."""
_SRGB_CHUNKS = {
    b"cICP": bytes([1, 13, 0, 1]),
    b"gAMA": struct.pack(">I", 45455),
    b"cHRM": struct.pack(">8I", 31270, 32900, 64000, 33000, 30000, 60000, 15000, 6000),
}
_PNG_SIGNATURE_BYTES, _PNG_CHECKSUM_BYTES = 8, 4
_INCH, _MAX_DPI, _MAX_JPEG_EXIF_BYTES = 2, 65535, 65533
_ADOBE_RGB_INDEX, _SRGB_SPACE = "R03", 1
_COMMENT = "Comment"
_TEXT_TAGS = {
    "Title": Base.DocumentName,
    "Author": Base.Artist,
    "Description": Base.ImageDescription,
    "Copyright": Base.Copyright,
    "Software": Base.Software,
    _COMMENT: Base.ImageDescription,
}
"""Where other formats store the texts of PNG."""
_XMP_TEXT = re.compile(rb"dc:(?:rights|creator|title|description)")


class _RawText(str):
    """A text of EXIF with a character for each byte, as Pillow reads it. Its encoding is not known.

    Pillow would write `?` for each byte beyond ASCII. As `bytes`, the tags that it does not know would lose their type.
    """

    __slots__ = ()

    def encode(self, *_arguments: Any, **_options: Any) -> bytes:
        """The original bytes."""
        return super().encode("latin-1")


@dataclass(frozen=True, slots=True)
class ImageMetadata:
    """What a file says about its image."""

    profile: bytes
    tags: dict[int, Any]
    """EXIF tags. Those of the camera and of the place are dictionaries in it."""
    dpi: tuple[float, float] | None
    colour_chunks: tuple[tuple[bytes, bytes], ...] = ()
    """Type and content of each chunk of a PNG file that states its colour space."""
    texts: dict[str, str] = field(default_factory=dict)
    """The texts of a PNG file by their keywords, or the comment of another file."""

    def build_save_options(self, target: Path, file_format: str, size: tuple[int, int]) -> dict[str, Any]:
        """Options of Pillow's `save` for an image of this width and height. The log names what is lost."""
        options: dict[str, Any] = {"dpi": self.dpi} if self.dpi else {}
        options |= self._keep_colour_space(target, file_format)
        if file_format not in _FORMATS_WITH_METADATA:
            lost_dpi = self.dpi and file_format not in _FORMATS_WITH_DPI
            parts = {"colour profile": self.profile, "EXIF data": self.tags, "texts": self.texts, "DPI": lost_dpi}
            if lost := [name for name, value in parts.items() if value]:
                warn_once(f"{target}: {file_format} cannot store the {' and the '.join(lost)}: use .png to keep them")
            return options
        tags = self._place_texts(target, file_format, options)
        if tags or (self.dpi and file_format not in _FORMATS_WITH_DPI):
            try:
                tags = self._update_tags(tags, size)
                exif = _encode_exif(tags)
            except (*PILLOW_ERRORS, AttributeError):
                warn_once(f"{target}: the original's EXIF data are damaged, and are left out")
            else:
                if file_format == "JPEG" and len(exif) > _MAX_JPEG_EXIF_BYTES:
                    warn_once(f"{target}: JPEG cannot store {len(exif)} bytes of EXIF data: use .png to keep them")
                elif file_format == "TIFF":  # Pillow would decode the texts again, and lose the nested directory
                    options["tiffinfo"] = tags
                else:
                    options["exif"] = exif
        return {**options, "icc_profile": self.profile}

    def _keep_colour_space(self, target: Path, file_format: str) -> dict[str, Any]:
        if file_format == "PNG" and self.colour_chunks:
            info = PngInfo()
            for kind, content in self.colour_chunks:
                info.add(kind, content)
            return {"pnginfo": info}
        chunks = dict(self.colour_chunks)
        is_srgb = b"sRGB" in chunks or chunks.items() <= _SRGB_CHUNKS.items()  # viewers assume that anyway
        if not (is_srgb or self.profile):
            warn_once(f"{target}: {file_format} cannot store the original's colour space: use .png to keep it")
        return {}

    def _place_texts(self, target: Path, file_format: str, options: dict[str, Any]) -> dict[int, Any]:
        """Add the texts that a format can store to its options. Returns the EXIF tags, with the other texts."""
        tags = dict(self.tags)
        for keyword, text in self.texts.items():
            raw = _RawText(text.encode().decode("latin-1"))
            if file_format == "PNG":
                options.setdefault("pnginfo", PngInfo()).add_text(keyword, text)
            elif file_format == "JPEG" and keyword == _COMMENT and len(raw) <= _MAX_JPEG_EXIF_BYTES:
                options["comment"] = text.encode()
            elif keyword not in _TEXT_TAGS or tags.setdefault(_TEXT_TAGS[keyword], raw) != raw:
                warn_once(f"{target}: {file_format} cannot store the text {keyword!r}: use .png to keep it")
        return tags

    def _update_tags(self, original: dict[int, Any], size: tuple[int, int]) -> dict[int, Any]:
        tags = _keep_bytes(original)
        if IFD.Exif in tags:
            tags[IFD.Exif] |= {Base.ExifImageWidth: size[0], Base.ExifImageHeight: size[1]}
        if self.dpi:
            tags |= {Base.XResolution: self.dpi[0], Base.YResolution: self.dpi[1], Base.ResolutionUnit: _INCH}
        return tags


def _keep_bytes(tags: dict[int, Any]) -> dict[int, Any]:
    """A copy of some tags whose texts Pillow writes as it has read them."""
    texts = {tag: _RawText(value) for tag, value in tags.items() if isinstance(value, str)}
    directories = {tag: _keep_bytes(value) for tag, value in tags.items() if isinstance(value, dict)}
    return {**tags, **texts, **directories}


def _encode_exif(tags: dict[int, Any]) -> bytes:
    exif = Pillow.Exif()
    exif.update(tags)
    return exif.tobytes()


def add_xmp(options: dict[str, Any], file_format: str, packet: bytes) -> None:
    """Add an XMP packet to the result of `build_save_options`. Formats without metadata ignore it."""
    if file_format == "PNG":
        options.setdefault("pnginfo", PngInfo()).add_itxt("XML:com.adobe.xmp", packet.decode())
    elif file_format == "TIFF":
        options.setdefault("tiffinfo", {})[Base.XMLPacket] = packet
    else:
        options["xmp"] = packet


def read_metadata(path: Path, image: Pillow.Image) -> ImageMetadata:
    """The metadata of an open image that is already decoded. Damaged EXIF data are left out with a warning."""
    profile = b"" if image.mode in _NON_RGB_MODES else image.info.get("icc_profile") or b""
    chunks = _read_colour_chunks(path) if image.format == "PNG" else ()
    texts = _read_texts(path, image)
    try:
        exif = image.getexif()
        tags: dict[int, Any] = {tag: exif[tag] for tag in _DESCRIPTIVE_TAGS if tag in exif}
        for directory in (IFD.Exif, IFD.GPSInfo):
            if entries := {tag: value for tag, value in exif.get_ifd(directory).items() if tag != IFD.Interop}:
                tags[directory] = entries
        if index := _read_interop_index(image, exif):
            tags.setdefault(IFD.Exif, {})[IFD.Interop] = {Base.InteropIndex: index}
        is_adobe_rgb = index == _ADOBE_RGB_INDEX and tags[IFD.Exif].get(Base.ColorSpace) != _SRGB_SPACE
        if is_adobe_rgb and not (profile or chunks) and image.mode in ("RGB", "RGBA"):
            profile = adobe_rgb.build_profile()
        return ImageMetadata(profile, tags, _read_dpi(image, exif), chunks, texts)
    except (*PILLOW_ERRORS, ZeroDivisionError):
        warn_once(f"{path}: its EXIF data are damaged, and are left out")
        return ImageMetadata(profile, {}, _read_dpi(image, Pillow.Exif()), chunks, texts)


def _read_interop_index(image: Pillow.Image, exif: Pillow.Exif) -> str:
    """A camera states its colour space there. Editors often leave a broken pointer, which must not cost other tags."""
    if image.mode in _NON_RGB_MODES or IFD.Interop not in exif.get_ifd(IFD.Exif):
        return ""
    try:
        index = exif.get_ifd(IFD.Interop).get(Base.InteropIndex)
    except PILLOW_ERRORS:
        return ""
    return index if isinstance(index, str) else ""


def _read_texts(path: Path, image: Pillow.Image) -> dict[str, str]:
    """Keywords such as `date:create` and `Raw profile type exif` describe the original's file."""
    if isinstance(xmp := image.info.get("xmp"), bytes) and _XMP_TEXT.search(xmp):
        warn_once(f"{path}: the texts in its XMP data are not kept: copy them with a photo editor if you need them")
    if isinstance(image, PngImageFile) and not image.is_animated:  # Pillow would decode all frames
        return {key: text for key, text in image.text.items() if ":" not in key and not key.startswith("Raw profile")}
    comment = image.info.get("comment")
    if not isinstance(comment, bytes) or not (comment := comment.replace(b"\0", b"")):
        return {}
    try:
        return {_COMMENT: comment.decode()}
    except UnicodeDecodeError:
        return {_COMMENT: comment.decode("latin-1")}


def _read_colour_chunks(path: Path) -> tuple[tuple[bytes, bytes], ...]:
    """Pillow skips cICP. All these chunks come before the pixels."""
    chunks = {}
    with path.open("rb") as file:
        file.seek(_PNG_SIGNATURE_BYTES)
        while len(header := file.read(8)) == 8 and header[4:] != b"IDAT":
            length, kind = struct.unpack(">I4s", header)
            end = file.tell() + length + _PNG_CHECKSUM_BYTES
            if _COLOUR_CHUNKS.get(kind) == length:
                chunks[kind] = file.read(length)
            file.seek(end)
    return tuple(chunks.items())


def _read_dpi(image: Pillow.Image, exif: Pillow.Exif) -> tuple[float, float] | None:
    """Across and down in the upright image. Pillow gives 1 for a TIFF file that has none."""
    in_exif = [exif.get(Base.XResolution, 0), exif.get(Base.YResolution, 0)]
    across, down = map(float, image.info.get("dpi") or (in_exif if exif.get(Base.ResolutionUnit) == _INCH else (0, 0)))
    if not all(math.isfinite(dpi) and 1 < dpi <= _MAX_DPI for dpi in (across, down)):
        return None
    return (down, across) if exif.get(Base.Orientation) in _TURNED_ORIENTATIONS else (across, down)
