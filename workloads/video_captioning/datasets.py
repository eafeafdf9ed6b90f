"""Clips with captions: moving digits, the folder of a data set, or a worker's own clips."""

from __future__ import annotations

import functools
import logging
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from neurofed.errors import ConfigError, DataError
from neurofed.storage.folders import expanded
from workloads.data.captions import MIN_WORDS, Words, read_captions
from workloads.data.private.examples import iter_held_out
from workloads.data.private.folders import format_file_names
from workloads.data.videos import Bytes, check_video, read_video
from workloads.notices import warn_once
from workloads.own_data import CAPTIONS, Example, OwnData
from workloads.settings import data_folder, require
from workloads.video_captioning.clips import loaders
from workloads.video_captioning.clips.loaders import Clip
from workloads.video_captioning.clips.moving import MovingCaptions, Split
from workloads.video_captioning.clips.regions import Regions
from workloads.video_captioning.graph import Floats
from workloads.video_captioning.settings import Settings
from workloads.video_captioning.text.rules import ACTIONS, Scene, lexicon, oracle
from workloads.video_captioning.text.vocabulary import Vocabulary, check_digest, count_words, load_vocabulary

_log = logging.getLogger(__name__)
_NAMED = 5


class Source(Protocol):
    """Captioned clips."""

    vocabulary: Vocabulary
    """The vocabulary that is used if the setting `vocabulary` names no file."""
    splits: tuple[Split, ...]
    """The splits besides "train". The first is for validation, the second is the test set."""

    def size(self, split: Split) -> int:
        """Number of clips."""

    def clip(self, split: Split, index: int, take: int = 0) -> tuple[Floats, Regions | None]:
        """A clip (T, H, W), and its regions if they are known. Another take shows a variation of the clip.

        Raises:
            DataError: if a training clip cannot be read. It is then left out.
        """

    def captions(self, split: Split, index: int) -> list[Words]:
        """The captions of a clip."""

    def labels(self) -> NDArray[np.int64]:
        """Labels by which the Dirichlet partition divides the training clips."""

    def scene(self, split: Split, index: int) -> Scene | None:
        """What the clip shows; None if it is not known."""


class Moving:
    """Generated clips of moving digits.

    Args:
        settings: settings of the task.
        seed: seed of the task.
    """

    splits: tuple[Split, ...] = ("validation", "test", "compositional")

    def __init__(self, settings: Settings, seed: int) -> None:
        self._clips = MovingCaptions(seed, settings.frames, settings.size, min(settings.objects, 3), settings.digits)
        s = settings
        self._sizes: dict[Split, int] = {
            "train": s.train_clips,
            "validation": s.validation_clips,
            "test": s.test_clips,
            "compositional": s.test_clips,
            "calibration": s.train_clips,
        }
        self._objects = settings.objects
        self.vocabulary = Vocabulary(tuple(lexicon()))

    def size(self, split: Split) -> int:
        """See `Source`."""
        return self._sizes[split]

    def clip(self, split: Split, index: int, take: int = 0) -> tuple[Floats, Regions | None]:
        """See `Source`."""
        made = self._clips.record(split, index, take)
        missing = self._objects - made.regions.present.shape[1]
        boxes = np.pad(made.regions.boxes, ((0, 0), (0, missing), (0, 0)))
        return made.frames, Regions(boxes, np.pad(made.regions.present, ((0, 0), (0, missing))))

    def captions(self, split: Split, index: int) -> list[Words]:
        """See `Source`."""
        return self._clips.captions(split, index)

    def labels(self) -> NDArray[np.int64]:
        """See `Source`. The labels are the actions of the actors."""
        return self._labels

    @functools.cached_property
    def _labels(self) -> NDArray[np.int64]:
        actions = list(ACTIONS)
        scenes = (self._clips.scene("train", n) for n in range(self._sizes["train"]))
        return np.array([actions.index(scene.action) for scene in scenes], np.int64)

    def scene(self, split: Split, index: int) -> Scene | None:
        """See `Source`."""
        return self._clips.scene(split, index)

    def oracle(self, split: Split, index: int) -> Words:
        """The simplest true caption."""
        return oracle(self._clips.scene(split, index))


class Folder:
    """Clips of a data set on disk. A clip that is missing or cannot be read is left out, counted and named in the log.

    Args:
        settings: settings of the task.

    Raises:
        ConfigError: if the folder has no captions, or no training clip that can be read.
    """

    splits: tuple[Split, ...] = ("validation", "test")

    def __init__(self, settings: Settings) -> None:
        folder = data_folder(settings.folder, settings.data)
        read = loaders.msvd if settings.data == "msvd" else loaders.msrvtt
        most: dict[Split, int] = {
            "train": settings.train_clips,
            "validation": settings.validation_clips,
            "test": settings.test_clips,
        }
        self._settings = settings
        self.skipped: list[str] = []
        """Clips that are missing or cannot be read."""
        self._clips: dict[Split, list[Clip]] = {}
        for split in ("train", "validation", "test"):
            usable = filter(self._usable, read(folder, split))
            self._clips[split] = [clip for clip, _ in zip(usable, range(most[split]), strict=False)]
        require(
            bool(self._clips["train"]),
            f"setting 'folder': expected training clips in {folder}, but none of them can be read: see the log for the "
            "reasons",
        )
        taught = (c for clip in self._clips["train"] for c in clip.captions)
        self.vocabulary = Vocabulary.merged([count_words(taught)], settings.min_count)

    def _usable(self, clip: Clip) -> bool:
        try:
            if clip.path is None:
                raise DataError("expected a video file in the folder, found none")
            check_video(clip.path)
            if not _told(clip):
                raise DataError(f"expected a caption of at least {MIN_WORDS} words, got none")
        except DataError as error:
            self.skipped.append(clip.name)
            _log.warning("skipped clip %d, %s: %s", len(self.skipped), clip.name, error)
            return False
        return True

    def size(self, split: Split) -> int:
        """See `Source`."""
        return len(self._clips.get(split, []))

    def clip(self, split: Split, index: int, take: int = 0) -> tuple[Floats, Regions | None]:
        """See `Source`. All takes are the same."""
        return as_floats(self._frames(split, index)), None

    @functools.cache  # noqa: B019 - a source lives as long as its task, and keeping a clip is cheaper than decoding it
    def _frames(self, split: Split, index: int) -> Bytes:
        path, s = self._clips[split][index].path, self._settings
        assert path is not None
        return spaced(path, s.frames, s.size)

    def captions(self, split: Split, index: int) -> list[Words]:
        """See `Source`. Captions that are too short are left out."""
        return _told(self._clips[split][index])

    def labels(self) -> NDArray[np.int64]:
        """See `Source`. The clips have no classes, so the label is the clip's number modulo 10."""
        return np.arange(self.size("train"), dtype=np.int64) % 10

    def scene(self, split: Split, index: int) -> Scene | None:
        """See `Source`. Always None: it is not known what these clips show."""
        return None


def read_clip(path: Path, frames: int, size: int) -> Floats:
    """Read frames at equal intervals from a video file: (T, size, size) in [0, 1]. A short video repeats some frames.

    Args:
        path: the video file.
        frames: number of frames T.
        size: rows and columns of a frame.

    Raises:
        ConfigError: if PyAV is not installed.
        DataError: if the file cannot be decoded.
    """
    return as_floats(spaced(path, frames, size))


def as_floats(frames: Bytes) -> Floats:
    """Grey levels as numbers in [0, 1]."""
    return frames.astype(np.float32) / np.float32(255)


def spaced(path: Path, frames: int, size: int) -> Bytes:
    """The frames that `read_clip` returns, in bytes."""
    return read_video(path, size).sample_frames(frames)


def _told(clip: Clip) -> list[Words]:
    return [caption for caption in clip.captions if len(caption) >= MIN_WORDS]


def open_source(settings: Settings, seed: int) -> Source:
    """Open the source that the setting `data` names."""
    if settings.data != "moving":
        return Folder(settings)
    data_folder(settings.folder, settings.data, used=False)
    return Moving(settings, seed)


def vocabulary_of(source: Source, settings: Settings) -> Vocabulary:
    """The federation's vocabulary: the one of the setting `vocabulary`, or the source's own.

    Raises:
        ConfigError: if its digest is not the one in the setting `vocabulary_sha256`.
        DataError: if its file is damaged.
    """
    path = expanded(settings.vocabulary)
    vocabulary = load_vocabulary(path) if settings.vocabulary else source.vocabulary
    if not vocabulary.words:
        raise ConfigError("setting 'min_count': expected at least one word in the vocabulary, got none: set it lower")
    check_digest(vocabulary, settings.vocabulary_sha256)
    return vocabulary


class OwnClips:
    """A worker's own captioned clips. Has the methods of `Source`.

    Removes clips without a caption from `own`.

    Args:
        settings: settings of the task.
        own: the worker's clips.

    Raises:
        DataError: if there are clips, but none of them has a caption.
    """

    splits: tuple[Split, ...] = ("validation", "test")

    def __init__(self, settings: Settings, own: OwnData) -> None:
        self._own, self._read, self._most = own, Frames(settings.frames, settings.size), settings.test_clips
        self._captions = captions_of(own) if own.train or own.test else {}
        own.train = [example for example in own.train if example.path in self._captions]
        own.test = [example for example in own.test if example.path in self._captions]
        self.vocabulary = Vocabulary(tuple(lexicon()))

    def size(self, split: Split) -> int:
        """See `Source`. There are no validation clips."""
        return {"train": len(self._own.train), "test": len(self._test) if split == "test" else 0}.get(split, 0)

    def clip(self, split: Split, index: int, take: int = 0) -> tuple[Floats, Regions | None]:
        """See `Source`. All takes are the same."""
        if split == "test":
            return as_floats(self._test[index][1]), None
        found = self._own.read([self._own.train[index]], self._read)
        if not found:
            raise DataError("expected a video, got a file that cannot be read")
        return as_floats(found[0][1]), None

    def captions(self, split: Split, index: int) -> list[Words]:
        """See `Source`."""
        example = self._test[index][0] if split == "test" else self._own.train[index]
        return self._captions[example.path]

    def labels(self) -> NDArray[np.int64]:
        """See `Source`. All labels are 0, because these clips are not divided."""
        return np.zeros(len(self._own.train), np.int64)

    def scene(self, split: Split, index: int) -> Scene | None:
        """See `Source`. Always None: it is not known what these clips show."""
        return None

    def unknown_words(self, vocabulary: Vocabulary) -> float:
        """Fraction of the captions' words that are not in a vocabulary. The log names the most frequent of them."""
        counts = count_words(caption for captions in self._captions.values() for caption in captions)
        total = counts.total()
        for word in vocabulary.words:
            del counts[word]
        if counts:
            frequent = ", ".join(word for word, _ in counts.most_common(_NAMED))
            warn_once(
                f"{self._own.folder}: {counts.total()} of {total} words in captions are not in the run's vocabulary. "
                f"The model cannot learn them: {frequent}. Set workload.vocabulary to one with the words of all workers"
            )
        return counts.total() / max(1, total)

    @cached_property
    def _test(self) -> list[tuple[Example, Bytes]]:
        return list(iter_held_out(self._own, self._read, self._most))


@dataclass(frozen=True, slots=True)
class Frames:
    """Reads evenly spaced frames of a clip, for `OwnData.read`. Equal instances share the decoded clips."""

    count: int
    size: int

    def __call__(self, path: Path) -> Bytes:
        """Frames (count, size, size). Errors are those of `read_video`."""
        return spaced(path, self.count, self.size)


def captions_of(own: OwnData) -> dict[str, list[Words]]:
    """The captions of each clip, by its path. Clips without a caption are left out, counted and named in the log.

    Raises:
        DataError: if `captions.csv` does not exist or is not text, or has no caption of any of the clips.
    """
    examples = [*own.train, *own.test]
    found = read_captions(own.folder, examples)
    if silent := [Path(example.path) for example in examples if example.path not in found]:
        warn_once(
            f"{own.folder}: left out {len(silent)} of {len(examples)} clips without a caption of at least {MIN_WORDS} "
            f"words in {CAPTIONS}: {format_file_names(silent)}"
        )
    return found


captions_in = read_captions  # its released name, in `clips.own`
