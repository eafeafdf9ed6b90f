"""Finds the files of a folder that an exported graph reads."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from .. import video_writer
from ..file_names import may_be_data
from ..host import DataError, warn_once
from ..videos import is_video_file
from .graph import Graph
from .inputs import TileInput

_MAX_NAMES = 5


def list_inputs(graph: Graph, path: Path) -> list[Path]:
    """A file itself, or the files of a folder and its subfolders that have one of the graph's endings, sorted.

    An upscaler also takes videos, and leaves out its own results. Raises `DataError` if no file is left, and `OSError`
    for a closed folder.
    """
    if not path.is_dir():
        return [path]
    every = list(_iter_files(path, set()))
    files = [file for file in every if file.suffix.lower() in graph.endings]
    if isinstance(graph.reader, TileInput):
        files = sorted([*files, *filter(is_video_file, every)])
        results = {locate_result(graph, file) for file in files}
        files = [file for file in files if file not in results]
    if not files:
        raise DataError(f"{path}: the folder has no files that end with {', '.join(graph.endings)}")
    if others := sorted(set(every).difference(files)):
        names = ", ".join(file.name for file in others[:_MAX_NAMES]) + " and others" * (len(others) > _MAX_NAMES)
        warn_once(f"{path}: left out {len(others)} of {len(every)} files: {names}")
    return files


def locate_result(graph: Graph, file: Path) -> Path:
    """Where an upscaler writes the result for an image or a video."""
    ending = video_writer.ENDING if is_video_file(file) else ".png"
    return file.with_name(f"{file.stem}-x{graph.reader.scale}{ending}")


def _iter_files(folder: Path, listed: set[Path]) -> Iterator[Path]:
    """Links are followed, but no folder is listed twice."""
    listed.add(folder.resolve())
    for path in sorted(path for path in folder.iterdir() if may_be_data(path.name)):
        if not path.is_dir():
            yield path
        elif path.resolve() not in listed:
            yield from _iter_files(path, listed)
