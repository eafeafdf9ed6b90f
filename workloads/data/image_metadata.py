"""Carries the colour profile, the EXIF data and the DPI of an image file over to an upright, resized copy."""

from __future__ import annotations

import math
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from PIL import Image as Pillow
from PIL.ExifTags import IFD, Base

from workloads.data.images import PILLOW_ERRORS
from workloads.notices import warn_once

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
_INCH, _MAX_DPI, _MAX_JPEG_EXIF_BYTES = 2, 65535, 65533


@dataclass(frozen=True, slots=True)
class ImageMetadata:
    """What a file says about its image."""

    profile: bytes
    tags: dict[int, Any]
    """EXIF tags. Those of the camera and of the place are dictionaries in it."""
    dpi: tuple[float, float] | None

    def build_save_options(self, target: Path, file_format: str, size: tuple[int, int]) -> dict[str, Any]:
        """Options of Pillow's `save` for an image of this width and height. The log names what is lost."""
        options: dict[str, Any] = {"dpi": self.dpi} if self.dpi else {}
        if file_format not in _FORMATS_WITH_METADATA:
            lost_dpi = self.dpi and file_format not in _FORMATS_WITH_DPI
            parts = {"colour profile": self.profile, "EXIF data": self.tags, "DPI": lost_dpi}
            if lost := [name for name, value in parts.items() if value]:
                warn_once(f"{target}: {file_format} cannot store the {' and the '.join(lost)}: use .png to keep them")
            return options
        if self.tags or (self.dpi and file_format not in _FORMATS_WITH_DPI):
            try:
                exif = self._encode_exif(size)
            except (*PILLOW_ERRORS, AttributeError):
                warn_once(f"{target}: the original's EXIF data are damaged, and are left out")
            else:
                if file_format == "JPEG" and len(exif) > _MAX_JPEG_EXIF_BYTES:
                    warn_once(f"{target}: JPEG cannot store {len(exif)} bytes of EXIF data: use .png to keep them")
                else:
                    options["exif"] = exif
        return {**options, "icc_profile": self.profile}

    def _encode_exif(self, size: tuple[int, int]) -> bytes:
        exif = Pillow.Exif()
        exif.update(self.tags)
        if IFD.Exif in self.tags:
            exif[IFD.Exif] = {**self.tags[IFD.Exif], Base.ExifImageWidth: size[0], Base.ExifImageHeight: size[1]}
        if self.dpi:
            exif.update({Base.XResolution: self.dpi[0], Base.YResolution: self.dpi[1], Base.ResolutionUnit: _INCH})
        return exif.tobytes()


def read_metadata(path: Path, image: Pillow.Image) -> ImageMetadata:
    """The metadata of an open image that is already decoded. Damaged EXIF data are left out with a warning."""
    profile = b"" if image.mode in _NON_RGB_MODES else image.info.get("icc_profile") or b""
    try:
        exif = image.getexif()
        tags: dict[int, Any] = {tag: exif[tag] for tag in _DESCRIPTIVE_TAGS if tag in exif}
        for directory in (IFD.Exif, IFD.GPSInfo):
            if entries := {tag: value for tag, value in exif.get_ifd(directory).items() if tag != IFD.Interop}:
                tags[directory] = entries
        return ImageMetadata(profile, tags, _read_dpi(image, exif))
    except (*PILLOW_ERRORS, ZeroDivisionError):
        warn_once(f"{path}: its EXIF data are damaged, and are left out")
        return ImageMetadata(profile, {}, _read_dpi(image, Pillow.Exif()))


def _read_dpi(image: Pillow.Image, exif: Pillow.Exif) -> tuple[float, float] | None:
    """Across and down in the upright image. Pillow gives 1 for a TIFF file that has none."""
    in_exif = [exif.get(Base.XResolution, 0), exif.get(Base.YResolution, 0)]
    across, down = map(float, image.info.get("dpi") or (in_exif if exif.get(Base.ResolutionUnit) == _INCH else (0, 0)))
    if not all(math.isfinite(dpi) and 1 < dpi <= _MAX_DPI for dpi in (across, down)):
        return None
    return (down, across) if exif.get(Base.Orientation) in _TURNED_ORIENTATIONS else (across, down)
