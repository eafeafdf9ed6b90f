"""Collects the images on which the shipped models for photos were trained. All are CC0 or in the public domain."""

from __future__ import annotations

from pathlib import Path

from neurofed.errors import ConfigError
from neurofed.storage.files import write_atomically

PACKAGES = {
    "budgie-backgrounds": ("usr/share/backgrounds/budgie/*.jpg", 0),
    "wordpress-theme-twentytwentyfour": ("**/themes/twentytwentyfour/assets/images/*.webp", 10_000),
    "wordpress-theme-twentytwentyfive": ("**/themes/twentytwentyfive/assets/images/*.webp", 10_000),
    "libjxl-testdata": ("usr/share/libjxl-testdata/external/wesaturate/500px/*_srgb8.png", 0),
    # The folders animals, buildings, buttons, food, people, plants, tools, transportation
    "openclipart-png": ("usr/share/openclipart/png/[abfpt][nuoelr]*/**/*.png", 70_000),
}
"""Packages of Debian, with a pattern for their images and the least size of a file in bytes."""
_MAX_DRAWING_BYTES = 200_000
"""Larger drawings have up to hundreds of megapixels."""


def collect(root: Path, folder: Path, fewer_drawings: bool = False) -> int:
    """Copy the images to a folder, from the packages that are unpacked in `root`. Returns their number.

    With `fewer_drawings`, only every third drawing is copied.

    Raises:
        ConfigError: if a package is missing.
    """
    count = 0
    for package, (pattern, min_bytes) in PACKAGES.items():
        sizes = {path: path.stat().st_size for path in sorted(root.glob(pattern)) if not path.is_symlink()}
        if not sizes:
            raise ConfigError(f"the package {package} is not in {root}; unpack it there with dpkg -x")
        has_drawings = package == "openclipart-png"
        max_bytes = _MAX_DRAWING_BYTES if has_drawings else max(sizes.values())
        files = {path.name: path for path, size in sizes.items() if min_bytes <= size <= max_bytes}
        if has_drawings and fewer_drawings:
            files = dict(list(files.items())[::3])
        for name, path in files.items():
            write_atomically(folder / f"{package}-{name}", path.read_bytes())
        count += len(files)
    return count
