"""Finds the images and videos that `upscale` is given, and names their results.

A repeated command skips results that exist, so an image must never get the name that another one's result had.
"""

from __future__ import annotations

import hashlib
import os
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from workloads.data.private.folders import format_file_names, list_files_recursively
from workloads.notices import warn_once
from workloads.readers import images as image_readers
from workloads.readers import video_writer, videos

_ENDINGS = (*image_readers.ENDINGS, *videos.ENDINGS)
_RESULT_SUFFIXES = ("-x2", "-x4")


def pair_with_results(images: Iterable[Path], output: Path | None, scale: int, ending: str) -> list[tuple[Path, Path]]:
    """Each image, also in folders, with the file for its result: `a.jpg` has `a-x4.png`, and `a.mov` `a-x4.mp4`.

    If `a.png` is beside it, or is enlarged into the same folder, it has `a-jpg-x4.png`. If that is not unique either,
    a hash of its path is added.

    Raises:
        ConfigError: if a folder has no images.
    """
    folders = dict(_iter_images_with_folders(images, output))
    endings = {source: video_writer.ENDING if videos.is_video_file(source) else ending for source in folders}
    stems_on_disk = {parent: _count_stems(parent) for parent in {source.parent for source in folders}}
    levels = {source: int(stems_on_disk[source.parent][_identify_stem(source)] > 1) for source in folders}
    while True:
        targets = {s: folders[s] / f"{_list_stems(s)[level]}-x{scale}{endings[s]}" for s, level in levels.items()}
        uses = Counter(map(_identify, targets.values()))
        shared = [source for source, target in targets.items() if uses[_identify(target)] > 1 and levels[source] < 2]
        if not shared:
            return list(targets.items())
        levels.update({source: levels[source] + 1 for source in shared})


def _iter_images_with_folders(images: Iterable[Path], output: Path | None) -> Iterator[tuple[Path, Path]]:
    """Each image once, with the folder for its result."""
    seen: set[str] = set()
    for given in images:
        root, sources = (given, _list_originals(given)) if given.is_dir() else (given.parent, [given])
        for source in sources:
            if (path := os.path.abspath(source)) not in seen:  # noqa: PTH100 (a link has a result of its own)
                seen.add(path)
                yield source, (output or root) / source.parent.relative_to(root)


def _list_originals(folder: Path) -> list[Path]:
    files = list_files_recursively(folder, _ENDINGS)
    if results := [file for file in files if file.stem.endswith(_RESULT_SUFFIXES)]:
        warn_once(
            f"{folder}: left out {len(results)} of {len(files)} files, which are named like results: "
            f"{format_file_names(results)}. To enlarge such a file, give its name"
        )
    return [file for file in files if not file.stem.endswith(_RESULT_SUFFIXES)]


def _count_stems(folder: Path) -> Counter[tuple[str, bool]]:
    with suppress(OSError):  # a file may be readable in a folder that cannot be listed
        return Counter(_identify_stem(file) for file in folder.iterdir() if file.suffix.lower() in _ENDINGS)
    return Counter()


def _identify_stem(file: Path) -> tuple[str, bool]:
    """A photo and a video may have one stem, because their results have different endings."""
    return file.stem.casefold(), file.suffix.lower() in videos.ENDINGS


def _list_stems(source: Path) -> tuple[str, str, str]:
    with_ending = source.stem + source.suffix.replace(".", "-")
    return source.stem, with_ending, f"{with_ending}-{hashlib.sha256(bytes(source.absolute())).hexdigest()[:8]}"


def _identify(target: Path) -> str:
    """Some file systems ignore case."""
    return str(target.absolute()).casefold()
