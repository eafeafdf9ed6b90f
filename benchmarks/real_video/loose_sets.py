"""Splices tightly cut clips into loosely cut ones of 10 s, in which only one piece tells the class.

A seed chooses which classes are targets. The others are the filler before and after a target, drawn without regard to
its class. All pieces are prepared and joined alike, so no seam shows where the target is.
"""

from __future__ import annotations

import csv
import shutil
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import numpy as np
from support.grey_videos import RATE, write_grey

from benchmarks.real_video import clip_sets
from benchmarks.real_video.disturbances import read_grey
from workloads.data.private.duplicates import group_by
from workloads.readers.events.frames import Floats

LOOSE, TIGHT = "loose", "tight"
TIMES_FILE: Final = "times.csv"
_STAY_FRAMES, _WALK_FRAMES, _FADE_FRAMES = 120, 18, 3
_NOISE_LEVELS: Final = 4
_BODY_LEVEL: Final = 24
_EXERCISE_FRAMES: Final = 36


def _trim_and_centre(take: Floats) -> Floats:
    """A gesture without its still ends, whose person begins in the middle of the frame."""
    body = take > _BODY_LEVEL
    amounts = np.count_nonzero(body[1:] ^ body[:-1], axis=(1, 2))
    passed = np.cumsum(np.maximum(amounts - np.quantile(amounts, 0.1), 1e-3))
    first, last = np.searchsorted(passed, (0.02 * passed[-1], 0.98 * passed[-1]))
    take = take[max(0, first - 1) : last + 3][: _STAY_FRAMES // 2]
    _, columns = np.nonzero(take[0] > _BODY_LEVEL)
    return _slide(take, int(take.shape[2] / 2 - np.median(columns))) if len(columns) else take


def _slide(frames: Floats, columns: int) -> Floats:
    """To the right, with black in the place that is left."""
    width = frames.shape[-1]
    padded = np.pad(frames, [(0, 0)] * (frames.ndim - 1) + [(width, width)])
    return padded[..., width - columns : 2 * width - columns]


@dataclass(frozen=True, slots=True)
class Splicing:
    """How the clips of a set become loose.

    Attributes:
        targets: the number of classes that stay.
        prepare: turns a clip into a piece.
        walk: the class with which a person comes and goes, if there is one. The filler is then this person's too.
    """

    targets: int
    prepare: Callable[[Floats], Floats]
    walk: str = ""


SPLICINGS: Final = {
    clip_sets.GESTURES: Splicing(12, _trim_and_centre, "jogging"),
    clip_sets.EXERCISES: Splicing(6, lambda clip: clip[:_EXERCISE_FRAMES]),
}


def splice(name: str, work: Path, seed: int) -> Path:
    """Make a folder with the sets `LOOSE` and `TIGHT`, and with the targets' times, unless it is there."""
    folder = work / f"{name}, spliced with seed {seed}"
    if folder.exists():
        return folder
    source, partial = clip_sets.unpack(name, work), folder.with_suffix(".partial")
    shutil.rmtree(partial, ignore_errors=True)
    rows: list[Sequence[object]] = [("file", "start", "end", "label")]
    for file, clip, first, end in _iter_loose_clips(source, SPLICINGS[name], np.random.default_rng(seed)):
        path = file.relative_to(source)
        write_grey(partial / LOOSE / path, clip)
        (partial / TIGHT / path).parent.mkdir(parents=True, exist_ok=True)
        (partial / TIGHT / path).symlink_to(file)
        rows.append((path, first / RATE, end / RATE, _get_class(file)))
    with (partial / TIMES_FILE).open("w", newline="") as stream:
        csv.writer(stream).writerows(rows)
    return partial.rename(folder)


def _get_class(file: Path) -> str:
    return file.parts[-3]


def _iter_loose_clips(
    source: Path, splicing: Splicing, rng: np.random.Generator
) -> Iterator[tuple[Path, Floats, int, int]]:
    """Each target's file, its loose clip, and the frames at which the target begins and ends there."""
    files = sorted(source.glob("*/*/*/*.mp4"))
    classes = sorted(set(map(_get_class, files)) - {splicing.walk})
    targets = set(rng.choice(classes, splicing.targets, replace=False))
    for members in group_by(files, lambda file: file.parent.name if splicing.walk else file.parts[-4]).values():
        pieces = {file: splicing.prepare(read_grey(file)) for file in members}
        walks = [piece for file, piece in pieces.items() if _get_class(file) == splicing.walk]
        fillers = [piece for file, piece in pieces.items() if _get_class(file) not in {*targets, splicing.walk}]
        fillers = [piece for piece in fillers if len(piece) > 2 * _FADE_FRAMES]
        for file, piece in pieces.items():
            if _get_class(file) not in targets:
                continue
            if walks:
                clip, first = _surround(piece, fillers, _STAY_FRAMES, rng)
                clip = _join([_walk_in(walks, rng), clip, _walk_in(walks, rng)[::-1]])
                first += _WALK_FRAMES - _FADE_FRAMES
            else:
                clip, first = _surround(piece, fillers, 10 * RATE, rng)
            yield file, clip, first, first + len(piece)


def _surround(target: Floats, fillers: Sequence[Floats], frames: int, rng: np.random.Generator) -> tuple[Floats, int]:
    """So many frames with the target at a random place, and that place."""

    def draw_fillers(least_frames: int) -> list[Floats]:
        drawn: list[Floats] = []
        while _count_joined(drawn) < least_frames:
            drawn.append(fillers[int(rng.integers(len(fillers)))])
        return drawn

    place = int(rng.integers(frames - len(target) + 1))
    before = draw_fillers(place)
    after = draw_fillers(frames - len(target) - place)
    start = _count_joined(before) - place
    return _join([*before, target, *after])[start : start + frames], place


def _count_joined(pieces: Sequence[Floats]) -> int:
    """The number of frames before the piece that follows these."""
    return sum(len(piece) - _FADE_FRAMES for piece in pieces)


def _join(pieces: Sequence[Floats]) -> Floats:
    """Each piece fades into the next."""
    shares = np.linspace(0, 1, _FADE_FRAMES + 2, dtype=np.float32)[1:-1, None, None]
    joined = np.zeros((_count_joined(pieces) + _FADE_FRAMES, *pieces[0].shape[1:]), np.float32)
    for number, piece in enumerate(pieces):
        start = _count_joined(pieces[:number])
        fading = joined[start : start + _FADE_FRAMES].copy()
        joined[start : start + len(piece)] = piece
        if number:
            joined[start : start + _FADE_FRAMES] += (1 - shares) * (fading - piece[:_FADE_FRAMES])
    return joined


def _walk_in(walks: Sequence[Floats], rng: np.random.Generator) -> Floats:
    """The person jogs on the spot, and is slid from one side to the middle."""
    walk = walks[int(rng.integers(len(walks)))]
    frames = walk.take(rng.integers(len(walk)) + np.arange(_WALK_FRAMES), axis=0, mode="wrap")
    offsets = np.linspace(rng.choice((-0.5, 0.5)) * walk.shape[2], 0, _WALK_FRAMES)
    return np.stack([_slide(frame, int(offset)) for frame, offset in zip(frames, offsets, strict=True)])
