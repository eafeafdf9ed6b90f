"""Readers for two data sets of captioned clips: MSVD and MSR-VTT."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from neurofed.errors import ConfigError, DataError
from neurofed.storage.text_files import CELL_PADDING, read_json, read_lines, read_text
from workloads.data.captions import split_words
from workloads.data.private.folders import format_file_names
from workloads.data.tables import create_line_error, parse_rows
from workloads.notices import warn_once
from workloads.readers.videos import find_video

Split = Literal["train", "validation", "test"]
_FILE_AND_CLIP = re.compile(r"(.+?)[\s,;\"]+([^\s,;\"]+)")
_SEPARATOR = re.compile("[ ,;]")
_SEPARATOR_NAMES = {"\t": "a tab", " ": "a space", ",": "a comma", ";": "a semicolon"}
_MSVD_FILES: Mapping[Split, str] = {"train": "train", "validation": "val", "test": "test"}
_MSRVTT_SPLITS: Mapping[str, Split] = {"train": "train", "validate": "validation", "test": "test"}


@dataclass(frozen=True, slots=True)
class ListedClip:
    """A clip with its captions. A caption is a tuple of words."""

    name: str
    path: Path | None
    """The video file; None if the data set has only its captions."""
    captions: tuple[tuple[str, ...], ...]


def read_sentences(path: Path) -> dict[str, list[tuple[str, ...]]]:
    """Read captions from lines `NAME<TAB>CAPTION`. A file without tabs may have spaces, commas or semicolons instead.

    Lines that begin with `#` are comments.

    Raises:
        DataError: if the file is not text or has no sentences, or a line has no caption or another separator.
    """
    lines = read_text(path, "a list of captions", DataError).split("\n")
    lines = ["" if line.lstrip(CELL_PADDING).startswith("#") else line for line in lines]
    separator = _choose_separator([line.strip(CELL_PADDING) for line in lines])
    found: dict[str, list[tuple[str, ...]]] = {}
    try:
        for number, cells in parse_rows(lines, separator):
            name, *others = filter(None, cells)
            captions = [" ".join(others)] if separator == " " else others
            words = split_words(captions[0]) if len(captions) == 1 else ()
            if not words or (separator != "\t" and _SEPARATOR.search(name)):
                expected = f"NAME, {_SEPARATOR_NAMES[separator]} and a caption with words"
                raise create_line_error(number, f"expected {expected}, got {lines[number - 1]!r}")
            found.setdefault(name.strip(CELL_PADDING), []).append(words)
    except DataError as error:
        raise DataError(f"{path.name}, {error}") from None
    if not any(len(words) > 1 for own in found.values() for words in own):  # the columns may be swapped
        raise DataError(f"{path.name} has no caption of several words: write lines with NAME, a tab and a caption")
    return found


def _choose_separator(lines: Sequence[str]) -> str:
    """The one separator of a file: a tab, or else what follows most names."""
    if any("\t" in line for line in lines):
        return "\t"
    counts = Counter(found[0] for found in map(_SEPARATOR.search, lines) if found)
    return max(counts, key=counts.__getitem__, default="\t")


def list_msvd(folder: Path, split: Split) -> list[ListedClip]:
    """Read the clips of MSVD: captions from `sents_{train,val,test}_lc_nopunc.txt`, videos from `YouTubeClips/*.avi`.

    `youtube_mapping.txt` has lines `FILE vidN`. Without it, a file has the name that its captions have.

    Raises:
        ConfigError: if the file with captions does not exist.
        DataError: if it cannot be read.
    """
    sentences = folder / f"sents_{_MSVD_FILES[split]}_lc_nopunc.txt"
    if not sentences.is_file():
        raise ConfigError(f"setting 'folder': {folder} has no file {sentences.name}")
    mapping = folder / "youtube_mapping.txt"
    files = _read_mapping(mapping) if mapping.is_file() else {}
    return [
        ListedClip(name, _find_clip_file(folder / "YouTubeClips", files.get(name, name)), tuple(captions))
        for name, captions in read_sentences(sentences).items()
    ]


def _read_mapping(path: Path) -> dict[str, str]:
    """Read lines `FILE vidN`: the file name of each clip. A file name may have spaces."""
    files = {}
    for number, line in read_lines(path, "a list of files and clips", DataError):
        found = _FILE_AND_CLIP.fullmatch(line)
        if found is None:
            raise DataError(f"{path.name}, line {number}: expected FILE, a space and the name of a clip, got {line!r}")
        files[found[2]] = found[1]
    return files


def list_msrvtt(folder: Path, split: Split) -> list[ListedClip]:
    """Read the clips of MSR-VTT: `videodatainfo_2017.json` and `TrainValVideo/videoN.mp4`.

    Raises:
        ConfigError: if `videodatainfo_2017.json` does not exist.
        DataError: if it has another format.
    """
    info = folder / "videodatainfo_2017.json"
    if not info.is_file():
        raise ConfigError(f"setting 'folder': {folder} has no file {info.name}")
    content = read_json(info, "tables 'videos' and 'sentences'", DataError)
    try:
        captions: dict[str, list[tuple[str, ...]]] = {}
        for sentence in content["sentences"]:
            if words := split_words(sentence["caption"]):
                captions.setdefault(sentence["video_id"], []).append(words)
        return list(_select_msrvtt_clips(folder, content["videos"], captions, split))
    except (KeyError, TypeError, AttributeError) as error:
        raise DataError(
            f"{info.name}: the tables 'videos' and 'sentences' are malformed: {type(error).__name__}: {error}"
        ) from None


def _select_msrvtt_clips(folder: Path, videos: Any, captions: Mapping[str, Any], split: Split) -> Iterator[ListedClip]:
    names = [str(video["video_id"]) for video in videos if _MSRVTT_SPLITS.get(video["split"].lower()) == split]
    if uncaptioned := [Path(name) for name in names if name not in captions]:
        warn_once(
            f"{folder}: left out {len(uncaptioned)} of {len(names)} {split} clips without captions: "
            f"{format_file_names(uncaptioned)}"
        )
    for name in names:
        if name in captions:
            yield ListedClip(name, _find_clip_file(folder / "TrainValVideo", name), tuple(captions[name]))


def _find_clip_file(folder: Path, name: str) -> Path | None:
    if Path(name).name != name:  # a name must not point to a file outside the folder
        return None
    return find_video(folder, name)
