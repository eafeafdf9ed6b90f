"""Where a task's examples come from: generated clips, a published data set, or a worker's own files."""

from __future__ import annotations

import functools
import logging
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

import click
import numpy as np
from numpy.typing import NDArray

from neurofed.errors import ConfigError, DataError
from neurofed.storage.folders import expanded
from workloads.data.events import Sensor, read_recording
from workloads.data.events.frames import Floats, clips_to_inputs, events_to_input, recording_to_input
from workloads.data.events.recordings import FORMATS, Recording
from workloads.data.synthetic import moving_actions
from workloads.data.synthetic.actions import ALL_MOTIONS, MOTIONS, Actions
from workloads.data.synthetic.moving_actions import MovingActions, Split
from workloads.own_data import KINDS, OwnData, describe_read_error, parse_class_names
from workloads.settings import data_folder, require
from workloads.tclsta import videos
from workloads.tclsta.cameras import cameras
from workloads.tclsta.decoding import SIDE, Motion, cached_input, read_pairs, to_input
from workloads.tclsta.settings import Settings
from workloads.tclsta.spool import Spool

Indices = Sequence[int] | NDArray[np.int64]
_log = logging.getLogger(__name__)
_FILM = 105
"""Number of this stream of random numbers. The task's other streams have other numbers."""
_SPLITS: tuple[Split, ...] = ("train", "test", "calibration")
_SHIFT = 2
"""Largest shift of a recording in another take, in pixels of the frame."""


class Source(Protocol):
    """Labelled examples."""

    classes: tuple[str, ...]

    def labels(self, split: Split) -> NDArray[np.int64]:
        """Class of each example. `split` is "train" or "test"."""

    def groups(self, split: Split) -> list[str]:
        """Group of each example: its camera, scene or film. Examples of one group belong to one worker.

        Raises:
            ConfigError: if the examples have no groups.
        """

    def inputs(self, split: Split, indices: Indices, take: int = 0) -> Floats:
        """Examples (T, B, 3, S, S). Another take shows variations of the same examples."""

    def examples(self, split: Split, indices: Indices, take: int = 0) -> tuple[Floats, NDArray[np.int64]]:
        """Inputs and classes of examples. Examples that cannot be decoded are left out."""
        return self.inputs(split, indices, take), self.labels(split)[np.asarray(indices, dtype=np.int64)]


class Clips(Source):
    """Generated clips, filmed by several cameras in turn.

    Args:
        settings: settings of the task.
        seed: seed of the task.
    """

    def __init__(self, settings: Settings, seed: int) -> None:
        s = settings
        self._cameras, self._seed = cameras(s, seed), seed
        self._makers: list[MovingActions] | list[Actions]
        if s.data == "actions12":
            self.classes, self._label = moving_actions.CLASSES, moving_actions.labels
            self._makers = [MovingActions(seed, s.frames, s.size, camera.pace) for camera in self._cameras]
        else:
            motions = MOTIONS if s.data == "actions24" else ALL_MOTIONS
            self._makers = [Actions(seed, s.frames, s.size, camera.pace, motions) for camera in self._cameras]
            self.classes, self._label = self._makers[0].classes, self._makers[0].labels
        self._counts: dict[Split, int] = {"train": s.train_clips, "test": s.test_clips}
        self._threshold = s.event_threshold

    def labels(self, split: Split) -> NDArray[np.int64]:
        """See `Source`."""
        return self._label(range(self._counts[split]))

    def groups(self, split: Split) -> list[str]:
        """Camera of each example."""
        return [f"camera {self._camera(index)}" for index in range(self._counts[split])]

    def inputs(self, split: Split, indices: Indices, take: int = 0) -> Floats:
        """See `Source`. The split "calibration" has no end: it has a clip for every index."""
        clips = []
        for index in map(int, indices):
            number = self._camera(index)
            rng = np.random.default_rng([self._seed, _FILM, _SPLITS.index(split), index, take])
            clips.append(self._cameras[number].film(self._makers[number].clips(split, [index], take)[0], rng))
        return clips_to_inputs(np.stack(clips), self._threshold)

    def _camera(self, index: int) -> int:
        """Each camera films one clip of every class, then the next camera does."""
        return index // len(self.classes) % len(self._cameras)


class Recordings(Source):
    """Event recordings. One that cannot be read, or has no events, is left out, counted and named in the log.

    Args:
        settings: settings of the task. `folder` is the folder with the recordings.

    Raises:
        ConfigError: if the folder does not exist or has no recording, or frames would be larger than the sensor.
    """

    def __init__(self, settings: Settings) -> None:
        self._format = FORMATS[settings.data]
        require(
            settings.size <= self._format.sensor,
            f"setting 'size': expected at most {self._format.sensor} pixels, the sensor's size, got {settings.size}",
        )
        self._folder = data_folder(settings.folder, settings.data)
        self.classes = self._format.classes
        self._frames, self._size = settings.frames, settings.size
        self.skipped: list[Path] = []
        """Files that cannot be read, and files in which a labelled part has no events."""

    def labels(self, split: Split) -> NDArray[np.int64]:
        """See `Source`. Reads the whole split."""
        return self._load(split)[1]

    def groups(self, split: Split) -> list[str]:
        """Recordings have no groups."""
        raise ConfigError(
            f"setting 'partition': 'group' needs moving digits or video clips, got {split} recordings: set "
            "workload.partition to another value"
        )

    def inputs(self, split: Split, indices: Indices, take: int = 0) -> Floats:
        """See `Source`. In another take, each recording is shifted by up to two pixels."""
        return _taken(self._load(split)[0], indices, take)

    @functools.cache  # noqa: B019 - a source lives as long as its task
    def _load(self, split: Split) -> tuple[Spool, NDArray[np.int64]]:
        examples, classes = Spool(), []
        for path, group in _by_file(self._format.list_recordings(self._folder, split)):
            try:
                events = self._format.read(path)
            except (DataError, OSError) as error:
                self._skip(path, describe_read_error(path, error))
                continue
            for part in group:
                chosen = events.between(part.start_us, part.end_us)
                if not len(chosen.time_us):
                    self._skip(path, f"expected events from {part.start_us} to {part.end_us} us, found none")
                    continue
                examples.append(events_to_input(chosen, self._frames, self._format.sensor, self._size))
                classes.append(part.label)
        if not examples:
            raise ConfigError(
                f"setting 'folder': expected {split} recordings in {self._folder}, but none can be read: see the "
                "log for the reasons"
            )
        return examples, np.array(classes, dtype=np.int64)

    def _skip(self, path: Path, reason: str) -> None:
        self.skipped.append(path)
        _log.warning("skipped recording %d, %s: %s", len(self.skipped), path, reason)


class Videos(Source):
    """Video clips. One that cannot be decoded is left out, counted and named in the log.

    Args:
        settings: settings of the task. `folder` is the folder of the data set, in its published layout.

    Raises:
        ConfigError: if the folder does not exist or has another layout, or frames would be larger than decoded ones.
    """

    def __init__(self, settings: Settings) -> None:
        require(settings.size <= SIDE, f"setting 'size': expected at most {SIDE} pixels for clips, got {settings.size}")
        self._settings, self._folder = settings, data_folder(settings.folder, settings.data)
        self._cache = expanded(settings.cache) if settings.cache else None
        self.classes = videos.listed(settings.data, self._folder, "train", settings.split)[0]
        self.skipped: list[Path] = []
        """Clips that cannot be decoded."""

    def labels(self, split: Split) -> NDArray[np.int64]:
        """See `Source`. Decodes the whole split."""
        return np.array([clip.label for clip in self._load(split)[1]], dtype=np.int64)

    def groups(self, split: Split) -> list[str]:
        """Scene or film of each example."""
        return [clip.group for clip in self._load(split)[1]]

    def inputs(self, split: Split, indices: Indices, take: int = 0) -> Floats:
        """See `Source`. In another take, each clip is shifted by up to two pixels."""
        return _taken(self._load(split)[0], indices, take)

    @functools.cache  # noqa: B019 - a source lives as long as its task
    def _load(self, split: Split) -> tuple[Spool, list[videos.Clip]]:
        s, examples, kept = self._settings, Spool(), []
        clips = videos.listed(s.data, self._folder, split, s.split)[1]
        hidden = not sys.stderr.isatty()
        with click.progressbar(clips, label=f"{split} clips", file=sys.stderr, hidden=hidden) as bar:
            for clip in bar:
                try:
                    example = cached_input(clip.path, self._cache, s.frames, s.size, s.motion, s.event_threshold)
                except (DataError, OSError) as error:
                    self.skipped.append(clip.path)
                    _log.warning(
                        "skipped clip %d, %s: %s", len(self.skipped), clip.path, describe_read_error(clip.path, error)
                    )
                    continue
                examples.append(example)
                kept.append(clip)
        if not kept:
            raise ConfigError(
                f"setting 'folder': expected {split} clips in {self._folder}, but none can be decoded: see the "
                "log for the reasons"
            )
        return examples, kept


def _taken(examples: Spool, indices: Indices, take: int) -> Floats:
    """Some of the examples (N, T, 3, S, S) as (T, B, 3, S, S). In a take other than 0 they are shifted."""
    chosen = np.stack([examples[int(index)] for index in indices])
    if take:
        chosen = np.stack([shifted(example, (int(n), take)) for n, example in zip(indices, chosen, strict=True)])
    return np.ascontiguousarray(chosen.swapaxes(0, 1))


def _by_file(recordings: Sequence[Recording]) -> list[tuple[Path, list[Recording]]]:
    """Recordings grouped by file, in order, so that each file is read once."""
    files: dict[Path, list[Recording]] = {}
    for recording in recordings:
        files.setdefault(recording.path, []).append(recording)
    return list(files.items())


def shifted(example: Floats, key: tuple[int, int]) -> Floats:
    """An example (T, 3, S, S), shifted by whole pixels. The border that becomes free is filled with zeros."""
    rows, columns = np.random.default_rng(key).integers(-_SHIFT, _SHIFT + 1, 2)
    padded = np.pad(example, ((0, 0), (0, 0), (_SHIFT, _SHIFT), (_SHIFT, _SHIFT)))
    size = example.shape[-1]
    return padded[:, :, _SHIFT - rows : _SHIFT - rows + size, _SHIFT - columns : _SHIFT - columns + size]


def open_source(settings: Settings, seed: int) -> Source:
    """Open the source that the setting `data` names."""
    if settings.data in videos.FORMATS:
        return Videos(settings)
    if settings.data in FORMATS:
        return Recordings(settings)
    data_folder(settings.folder, settings.data, used=False)
    return Clips(settings, seed)


class OwnFiles(Source):
    """The examples of one task.

    Args:
        settings: settings of the task. `classes` has the names of all classes of the run.
        own: the examples. Without them the source only knows its classes.

    Raises:
        ConfigError: if a setting is wrong.
    """

    def __init__(self, settings: Settings, own: OwnData | None = None) -> None:
        s = settings
        require(s.size <= SIDE, f"setting 'size': expected at most {SIDE} pixels for clips, got {s.size}")
        require(not s.cache, f"setting 'cache': the workers' own data are only cached in memory, got {s.cache!r}")
        data_folder(s.folder, s.data, used=False)
        self.classes = _named(s.classes)
        sensor = Sensor.parse(s.sensor) if s.sensor else None
        self._decode = Decoder(s.frames, s.size, s.motion, s.event_threshold, sensor)
        self._own = own or OwnData(Path(), ())
        self._own.keep_classes(self.classes)
        self._examples = {"train": self._own.train, "test": self._own.test}
        numbers = {name: number for number, name in enumerate(self.classes)}
        self._labels = {
            split: np.array([numbers[example.label] for example in examples], dtype=np.int64)
            for split, examples in self._examples.items()
        }

    def labels(self, split: Split) -> NDArray[np.int64]:
        """See `Source`."""
        return self._labels[split]

    def groups(self, split: Split) -> list[str]:
        """The session of each example, or its file."""
        return [f"{example.label}/{example.unit}" for example in self._examples[split]]

    def inputs(self, split: Split, indices: Indices, take: int = 0) -> Floats:
        """See `Source`. Examples that cannot be read are left out."""
        return self.examples(split, indices, take)[0]

    def examples(self, split: Split, indices: Indices, take: int = 0) -> tuple[Floats, NDArray[np.int64]]:
        """See `Source`. Another take is shifted by up to two pixels."""
        found, kept = [], []
        for index in map(int, indices):
            for _, content in self._own.read([self._examples[split][index]], self._decode):
                found.append(shifted(content.astype(np.float32), (index, take)) if take else content.astype(np.float32))
                kept.append(index)
        labels = self._labels[split][np.array(kept, dtype=np.int64)]
        size = self._decode.size
        return np.stack(found, axis=1) if found else np.zeros(
            (self._decode.frames, 0, 3, size, size), np.float32
        ), labels


@dataclass(frozen=True, slots=True)
class Decoder:
    """Reads a clip or an event recording as input for both streams.

    It is a value, not a function, so that equal ones share decoded files.

    Attributes:
        frames: number of frames, T.
        size: rows and columns S of a frame.
        motion: input of the motion stream.
        threshold: change of log-intensity that makes an event, in nats, for clips.
        sensor: size of the sensor, for recordings that do not contain it.
    """

    frames: int
    size: int
    motion: Motion
    threshold: float
    sensor: Sensor | None

    def __call__(self, path: Path) -> NDArray[np.float16]:
        """(T, 3, S, S). Errors are as in `read_pairs` and `read_recording`."""
        if path.suffix.lower() in KINDS["clips"]:
            pairs = read_pairs(path, self.frames)
            return to_input(pairs, self.size, self.motion, self.threshold).astype(np.float16)
        if self.motion != "events":
            raise DataError(f"{path}: workload.motion={self.motion} needs video clips, got an event recording")
        events, sensor = read_recording(path, self.sensor)
        return recording_to_input(events, self.frames, sensor.rows, sensor.columns, self.size).astype(np.float16)


def _named(text: str) -> tuple[str, ...]:
    try:
        classes = parse_class_names(text)
    except ValueError as error:
        raise ConfigError(f"setting 'classes': {error}") from None
    require(
        len(classes) > 1,
        f"expected clips or recordings of at least two classes, got {', '.join(classes) or 'none'}: "
        "put each class into its own folder, or name the classes in workload.classes",
    )
    return classes
