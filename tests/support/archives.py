"""Unpacks the archives of data sets."""

from __future__ import annotations

import tarfile
from pathlib import Path


def extract_archive(archive: Path, folder: Path) -> None:
    """Unpack a tar archive into a folder. Symbolic links, devices and paths that leave the folder are refused."""
    with tarfile.open(archive) as tar:
        # Python before 3.11.4, as in Debian 12, has no filter that checks this
        for member in tar:
            paths = map(Path, (member.name, member.linkname) if member.islnk() else (member.name,))
            is_outside = any(path.is_absolute() or ".." in path.parts for path in paths)
            if is_outside or not (member.isfile() or member.isdir() or member.islnk()):
                raise SystemExit(f"{archive}: {member.name!r} is no file or folder inside the archive; pack it again")
        tar.extraction_filter = getattr(tarfile, "data_filter", None)
        tar.extractall(folder)
