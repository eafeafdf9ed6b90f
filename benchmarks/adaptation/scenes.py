"""The changes of scene: which photos the boards have at first, which they get later, and which are for testing."""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from PIL import Image

from benchmarks.pretrained.photos import WORKERS, PhotoSet

_NIGHT_GAIN, _NIGHT_VIGNETTE, _NIGHT_NOISE = 0.5, 0.4, 10.0
_PHOTOS_PER_CLASS = 5
_SIGN_CLASSES, _TRACKS_PER_CLASS = 4, 5


@dataclass(frozen=True, slots=True)
class Change:
    """A change of scene. The photos are given by board, and their folders name their classes.

    Attributes:
        old: the set of the earlier scene.
        new: the set of the later scene.
        first: the photos that the boards have at first.
        added: the photos that they get after the first burst.
    """

    old: PhotoSet
    new: PhotoSet
    first: Sequence[Sequence[Path]]
    added: Sequence[Sequence[Path]]


def plan_nightfall(day: PhotoSet, frames: int, seed: int) -> Change:
    """Some training photos are never seen by day. All boards get them as night frames."""
    night, files = _darken(day), shuffle(day.folder.glob("train/*/*"), seed)
    added = [night.folder / file.relative_to(day.folder).with_suffix(".png") for file in files[:frames]]
    return Change(day, night, _deal(files[frames:]), _deal(added))


def plan_new_camera(old: PhotoSet, new: PhotoSet, seed: int) -> Change:
    """One board gets a few photos of each class from another camera."""
    folders = sorted(new.folder.glob("train/*"))
    added = [file for folder in folders for file in shuffle(folder.iterdir(), seed)[:_PHOTOS_PER_CLASS]]
    return Change(old, new, _deal(shuffle(old.folder.glob("train/*/*"), seed)), [added])


def write_tracks(signs: PhotoSet, parts: Path, seed: int) -> list[Path]:
    """Give each board a track of each of a few signs, as a session. Returns the images of their other tracks."""
    unseen = []
    for folder in shuffle(signs.folder.glob("train/*"), seed)[:_SIGN_CLASSES]:
        tracks = shuffle(folder.iterdir(), seed)
        for board, track in enumerate(tracks[:_TRACKS_PER_CLASS]):
            shutil.copytree(track, parts / f"worker-{board % WORKERS}" / folder.name / track.name)
        unseen += [file for track in tracks[_TRACKS_PER_CLASS:] for file in sorted(track.iterdir())[::6]]
    return unseen


def copy_photos(photos: Sequence[Sequence[Path]], parts: Path, prefix: str) -> None:
    """Put photos into the boards' class folders. The prefix keeps the names of two sets apart."""
    for board, files in enumerate(photos):
        for file in files:
            (folder := parts / f"worker-{board}" / file.parent.name).mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, folder / f"{prefix}{file.name}")


def darken_frame(image: Image.Image, rng: np.random.Generator) -> Image.Image:
    """An image as a camera might see it at night: grey, dim, darker in the corners, and noisy."""
    grey = np.asarray(image.convert("L"), float)
    rows, columns = np.meshgrid(*(np.linspace(-1, 1, size) for size in grey.shape), indexing="ij")
    dim = _NIGHT_GAIN * grey * (1 - _NIGHT_VIGNETTE * (rows**2 + columns**2))
    noisy = dim + rng.normal(0, _NIGHT_NOISE, grey.shape)
    return Image.fromarray(noisy.clip(0, 255).astype(np.uint8))


def _darken(day: PhotoSet) -> PhotoSet:
    folder, partial = day.folder.with_name(f"{day.name} at night"), day.folder.with_name("partial night")
    if not folder.exists():
        for number, file in enumerate(sorted(day.folder.glob("*/*/*"))):
            target = partial / file.relative_to(day.folder).with_suffix(".png")
            target.parent.mkdir(parents=True, exist_ok=True)
            darken_frame(Image.open(file), np.random.default_rng(number)).save(target, compress_level=1)
        partial.rename(folder)
    return PhotoSet(folder)


def shuffle(paths: Iterable[Path], seed: int) -> list[Path]:
    """The paths in an order that depends only on them and the seed."""
    ordered = sorted(paths)
    return [ordered[index] for index in np.random.default_rng([seed, len(ordered)]).permutation(len(ordered))]


def _deal(files: Sequence[Path]) -> list[Sequence[Path]]:
    return [files[board::WORKERS] for board in range(WORKERS)]
