"""Packs a plug-in that is installed on the aggregator as a wheel, so that a board gets the aggregator's own code."""

from __future__ import annotations

import base64
import csv
import hashlib
import io
import re
import zipfile
from importlib.metadata import Distribution, EntryPoint, distributions
from pathlib import Path
from typing import Final

from neurofed.errors import ConfigError, UnknownNameError, nearest
from neurofed.plugin_source import find_source_files, get_top_level_name
from server.boards.project_files import refuse_private_key

MAX_BYTES: Final = 64 << 20
"""The aggregator keeps an installer in memory for each download."""
_TAG: Final = "py3-none-any"
_COMPILED: Final = (".so", ".pyd", ".dylib")
_BY_HAND: Final = "copy its wheel to the board, and add --package FILE to the invitation"


def pack_plugin(name: str) -> tuple[str, bytes]:
    """The file name and the content of the wheel of an installed package. Equal files give equal bytes.

    Raises:
        ConfigError: if no package of this name has a plug-in, or if it cannot be sent to a board.
    """
    distribution = _find_distribution(name)
    paths = _find_files(distribution)
    if sum(path.stat().st_size for path in paths.values()) > MAX_BYTES:
        raise ConfigError(f"the package {name} has more than {MAX_BYTES >> 20} MiB: {_BY_HAND}")
    files = {member: path.read_bytes() for member, path in paths.items()}
    stem = f"{_normalize(distribution.name)}-{distribution.version}"
    files[f"{stem}.dist-info/METADATA"] = _read_metadata(distribution).encode()
    files[f"{stem}.dist-info/entry_points.txt"] = (distribution.read_text("entry_points.txt") or "").encode()
    files[f"{stem}.dist-info/WHEEL"] = f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {_TAG}\n".encode()
    for member, content in files.items():
        try:
            refuse_private_key(f"{member} of the package {name}", content)
        except ValueError as error:
            raise ConfigError(str(error)) from None
    return f"{stem}-{_TAG}.whl", _write_wheel(files, f"{stem}.dist-info/RECORD")


def list_left_out(name: str) -> list[str]:
    """The files in the folders of a package that its wheel lacks: in an editable installation, all but Python's."""
    paths = _find_files(_find_distribution(name))
    roots = {path.parents[member.count("/") - 1] for member, path in paths.items() if "/" in member}
    packed = set(paths.values())
    others = (path.relative_to(root.parent) for root in roots for path in root.rglob("*") if _is_other(path, packed))
    return sorted(path.as_posix() for path in others if not any(part.startswith(".") for part in path.parts))


def _read_metadata(distribution: Distribution) -> str:
    """An `egg-info` folder calls this file PKG-INFO, and may list the dependencies only in a file of their own."""
    text = distribution.read_text("METADATA") or distribution.read_text("PKG-INFO") or ""
    if "Requires-Dist" in distribution.metadata:
        return text
    first_line, _, rest = text.partition("\n")
    return "\n".join([first_line, *(f"Requires-Dist: {need}" for need in distribution.requires or ()), rest])


def _is_other(path: Path, packed: set[Path]) -> bool:
    return path not in packed and path.is_file() and path.suffix != ".pyc"


def _normalize(name: str) -> str:
    return re.sub(r"[-_.]+", "_", name).lower()


def _list_entry_points(distribution: Distribution) -> list[EntryPoint]:
    return [point for point in distribution.entry_points if point.group.startswith("neurofed.")]


def _find_distribution(name: str) -> Distribution:
    named = (one for one in distributions() if _list_entry_points(one) and "Name" in one.metadata)
    found = [one for one in named if one.name != "neurofed"]
    for one in found:
        if _normalize(one.name) == _normalize(name):
            return one
    advice = nearest(name, [one.name for one in found]) if found else "install it there first"
    raise UnknownNameError(f"the aggregator has no package {name!r} with a plug-in: {advice}")


def _find_files(distribution: Distribution) -> dict[str, Path]:
    """The installed files. Keys and private data may lie in an editable installation, so it gives only its source."""
    points = _list_entry_points(distribution)
    recorded = distribution.files if distribution.read_text("RECORD") else None  # an egg lists its whole project
    installed = {
        member.as_posix(): Path(member.locate())
        for member in recorded or ()
        if member.parts[0] != ".." and not member.parts[0].endswith(".dist-info") and member.suffix != ".pyc"
    }
    names = {member.partition("/")[0].removesuffix(".py") for member in installed}
    if compiled := [member for member in installed if member.endswith(_COMPILED)]:
        raise ConfigError(f"{compiled[0]} of {distribution.name} is compiled for the aggregator's machine: {_BY_HAND}")
    if names.issuperset(map(get_top_level_name, points)):
        return installed
    files = {member: path for point in points for member, path in find_source_files(point).items()}
    if not files:
        raise ConfigError(f"the aggregator cannot import the package {distribution.name}: restart the aggregator")
    return files


def _write_wheel(files: dict[str, bytes], record_name: str) -> bytes:
    record = io.StringIO()
    rows = csv.writer(record)
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as wheel:
        for member, content in sorted(files.items()):
            wheel.writestr(zipfile.ZipInfo(member), content)  # without the time of day
            digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
            rows.writerow([member, f"sha256={digest}", len(content)])
        rows.writerow([record_name, "", ""])
        wheel.writestr(zipfile.ZipInfo(record_name), record.getvalue())
    return archive.getvalue()
