"""Finds pairs of a small and a large image, such as LR/a.png and HR/a.png, from which super-resolution learns.

A word in a folder's name, or else in the file's, says which side an image is. Partners have the same path without it.

A folder has pairs if it has both sides, and at least half of its images are named like pairs. The small size may be
rounded up or down. A folder is refused if it has no usable pair, or if an image has two partners, such as DIV2K's
`bicubic` and `unknown`.
"""

from __future__ import annotations

import functools
import itertools
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from PIL import ExifTags

from neurofed.errors import DataError
from workloads.data.private.class_names import normalize_name
from workloads.data.private.file_digest import read_file_version
from workloads.data.private.layouts import create_ambiguity_error, recognise_layout
from workloads.data.private.manifest import Arrangement
from workloads.data.private.reading_options import PAIRS, advise_option
from workloads.data.private.walk import LeftOut, Reason, get_ending, remove_ending
from workloads.readers.images import open_image

FACTOR: Final = 4
"""How much wider and higher the large image of a pair is."""
FACTORS: Final = (FACTOR, 1)
"""Those that files may have. With 1, the blurred side is reduced when it is read."""
SMALL_FOLDER, LARGE_FOLDER = "LR", "HR"
_SMALL, _LARGE = r"lr(?:bic?)?|lq|low[ _-]?res(?:olution)?", r"hr|hq|gt(?:mod)?|high[ _-]?res(?:olution)?"
_WORD_START = r"(?:(?<![a-z])|(?-i:(?<=[a-z]{3})(?=[A-Z]{2})))"
"""Capitals also begin a word, as in trainLR."""
_FACTOR_WORD = r"x[2348](?!\d)|(?<!\d)[2348]x(?!\d)"
_LETTER = r"(?-i:(?<=\d\d\d){}(?=\.\w+$|$))"
"""A capital after a number, as in City100's 001L.png and 001H.png."""
_SIDE = re.compile(
    rf"{_WORD_START}(?:(?P<small>{_SMALL}|{_LETTER.format('L')})|{_LARGE}|{_LETTER.format('H')})(?:x\d)?(?![a-z])",
    re.IGNORECASE,
)
_FOLDER_WORD = re.compile(
    rf"{_WORD_START}(?:(?:{_SMALL}|{_LARGE})(?:x?\d+x?)?|{_FACTOR_WORD}|bicubic|unknown|mild|difficult|wild|(?<=_)sub$)"
    r"(?![a-z])",
    re.IGNORECASE,
)
"""The side, DIV2K's words for how the small images were made, and BasicSR's suffix for folders of crops."""
_FACTOR_FOLDER = re.compile(rf"(?:^|/)(?:{_FACTOR_WORD})/", re.IGNORECASE)
"""A folder such as X4 has small images, unless the path names a side."""
_FACTOR_SUFFIX = re.compile(r"(?:(?:[_-]?x|_)[2348][mdw]?|[_-][2348]x)$", re.IGNORECASE)


@dataclass(slots=True)
class Pairing:
    """The images of a folder, as pairs.

    Attributes:
        partners: the path of each pair's small image, by that of its large one.
        left_out: why each other image is in no pair.
        is_certain: whether any image is a whole multiple of its partner. Otherwise the names may be classes.
    """

    partners: dict[str, str] = field(default_factory=dict)
    left_out: dict[str, LeftOut] = field(default_factory=dict)
    is_certain: bool = False

    def arrange(self) -> Arrangement:
        """An entry for each large image. Its split and its name follow from its path without the side."""
        paths = {_name_pair(path) + get_ending(path): path for path in self.partners}
        arrangement = recognise_layout(sorted(paths), {}, by_class=False)
        for entry in arrangement.entries:
            entry.path = paths[entry.path]
        large, small = next(iter(self.partners.items()))
        arrangement.pattern = f"pairs such as {small} and {large}"
        return arrangement

    def describe_failure(self) -> str:
        """Why there is no pair, or no certain one."""
        if self.partners:
            advice = advise_option("layout", PAIRS)
            return f"the images are named like pairs, but have equal sizes: to reduce the blurred ones, {advice}"
        path, (reason, detail) = min(self.left_out.items(), key=lambda item: item[1].reason != Reason.PAIR_SIZE)
        return f"the images are named like pairs, but none can be used as one, such as {path}: {detail or reason}"


def has_pair_names(files: Sequence[str]) -> bool:
    """Whether the names have both sides, and at least half of the images have one."""
    sides = [side for path in files if (side := _find_side(path))]
    return len(set(sides)) == 2 and 2 * len(sides) >= len(files)


def is_small_side(path: str) -> bool:
    """Whether a file is named like the small image of a pair."""
    return _find_side(path) == SMALL_FOLDER


def find_pairs(folder: Path, files: Sequence[str]) -> Pairing | None:
    """Match images by their names, and check their sizes. None if they are not named like pairs.

    Raises:
        ConfigError: if an image has two partners.
    """
    if not has_pair_names(files):
        return None
    pairing = Pairing(left_out=dict.fromkeys(files, LeftOut(Reason.NO_PARTNER)))
    large_images: dict[str, list[str]] = {}
    for path in files:
        if _find_side(path) == LARGE_FOLDER:
            large_images.setdefault(_name_pair(path), []).append(path)
    for small in files:
        if _find_side(small) == SMALL_FOLDER:
            name = _name_pair(small)
            for large in large_images.get(name) or large_images.get(_FACTOR_SUFFIX.sub("", name), []):
                _try_pair(pairing, folder, small, large)
    return pairing


def _try_pair(pairing: Pairing, folder: Path, small: str, large: str) -> None:
    sizes = []
    for path, partner in ((small, large), (large, small)):
        try:
            sizes.append(_read_size(folder / path, read_file_version(folder / path)))
        except DataError as error:
            pairing.left_out[path] = LeftOut(Reason.UNREADABLE, str(error).removeprefix(f"{folder / path}: "))
            if partner in pairing.left_out:
                pairing.left_out[partner] = LeftOut(Reason.NO_PARTNER, f"its partner {path} cannot be read")
            return
    small_size, large_size = sizes
    factor = find_factor(small_size, large_size)
    pairing.is_certain |= factor > 1
    if factor not in FACTORS:
        for path in pairing.left_out.keys() & {small, large}:
            pairing.left_out[path] = LeftOut(Reason.PAIR_SIZE, describe_misfit(small_size, large_size))
        return
    if not pairing.left_out.keys() >= {small, large}:
        other = next(pair for pair in pairing.partners.items() if large in pair or small in pair)
        raise create_ambiguity_error(
            f"{other[1]} and {other[0]} are a pair", f"{small} and {large} are", "move the other images elsewhere"
        )
    pairing.partners[large] = small
    del pairing.left_out[small], pairing.left_out[large]


def find_factor(small: Sequence[int], large: Sequence[int]) -> int:
    """The whole factor between two sizes, or 0. The small size may have been rounded up or down."""
    for factor in (FACTOR, round(large[0] / small[0]), large[0] // small[0]):
        if all(abs(long - factor * short) < factor for short, long in zip(small, large, strict=True)):
            return factor
    return 0


def describe_misfit(small: Sequence[int], large: Sequence[int]) -> str:
    """Why images of these widths and heights are no pair."""
    sizes = f"{small[0]}x{small[1]} and {large[0]}x{large[1]} pixels"
    factor = find_factor(small, large)
    return f"expected a factor of {FACTOR}, got " + (f"{factor}: {sizes}" if factor else sizes)


@functools.lru_cache(maxsize=1 << 16)  # a worker lists its folder in each round
def _read_size(path: Path, _version: tuple[int, ...]) -> tuple[int, int]:
    """The upright width and height."""
    with open_image(path) as image:
        is_turned = "exif" in image.info and image.getexif().get(ExifTags.Base.Orientation) in (5, 6, 7, 8)
        return (image.height, image.width) if is_turned else image.size


def _find_side(path: str) -> str:
    if not _SIDE.search(path):
        return SMALL_FOLDER if _FACTOR_FOLDER.search(path) else ""
    *folders, name = path.split("/")
    for part in (*reversed(folders), name):
        sides = {SMALL_FOLDER if found["small"] else LARGE_FOLDER for found in _SIDE.finditer(part)}
        if len(sides) == 1:
            return sides.pop()
    return ""


def _name_pair(path: str) -> str:
    """A path without its side and its ending. Archives often unpack into two folders of one name, which count once."""
    *folders, stem = normalize_name(remove_ending(path)).split("/")
    names = filter(None, (_FOLDER_WORD.sub("", name).strip(" _-.") for name in folders))
    return "/".join([*(name for name, _ in itertools.groupby(names)), _SIDE.sub("", stem).strip(" _-.") or "image"])
