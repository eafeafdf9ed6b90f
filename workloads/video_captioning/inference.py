"""Writes a caption for one clip with a trained model, for `neurofed caption`, `predict` and model files."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Protocol

import numpy as np
import numpy.typing as npt

from neurofed.errors import ConfigError
from workloads.data.captions import Words, join_words
from workloads.own_data import KINDS
from workloads.parameters import load_state
from workloads.prediction import FileAnswer
from workloads.prediction.capture import capture_file
from workloads.samples import png
from workloads.video_captioning import out_of_distribution
from workloads.video_captioning.clips.detections import read_detections
from workloads.video_captioning.clips.regions import Regions
from workloads.video_captioning.datasets import Source, read_clip
from workloads.video_captioning.graph import Floats
from workloads.video_captioning.model import Captioner
from workloads.video_captioning.settings import Settings
from workloads.video_captioning.text.vocabulary import Vocabulary

TEST = "test:"
"""Text before the number of a test clip, as in "test:3"."""


class Describes(Protocol):
    """The parts of a task that are needed to write a caption for one clip."""

    settings: Settings
    source: Source

    def build_model(self) -> Captioner:
        """Build the network, without trained weights."""
        ...

    def describe(
        self, model: Captioner, weights: Sequence[float], clip: Floats, given: Regions | None = None
    ) -> tuple[Words, npt.NDArray[np.uint8]]:
        """The caption of a clip in words, and a picture of the attention to its objects."""
        ...


@dataclass(frozen=True, slots=True)
class Told:
    """The caption of a clip."""

    words: str
    references: tuple[str, ...]
    """Captions that people wrote for the clip, if they are known."""
    png: bytes
    """A picture of the clip with its trajectories, and of the attention of each word to them."""
    warning: str = ""
    """Why the caption should not be trusted, see `out_of_distribution`."""


def tell(
    task: Describes,
    arrays: Mapping[str, npt.NDArray[Any]],
    weight: float,
    video: str,
    boxes: Path | None = None,
    usual: Mapping[str, float] | None = None,
) -> Told:
    """Write a caption for a clip.

    Args:
        task: the task of the run.
        arrays: the trained model.
        weight: weight of the second branch.
        video: a video file, or "test:N" for test clip N.
        boxes: a detector's boxes for the video file, see `read_detections`.
        usual: scores that describe the clips of the training.

    Raises:
        ConfigError: if the file or test clip does not exist.
        DataError: if the file is not a video.
    """
    clip, regions, references = _clip(task, video)
    if boxes:
        if video.startswith(TEST):
            raise ConfigError(f"--boxes: expected a video file, got the test clip {video!r}: leave the option out")
        regions = read_detections(boxes, Path(video), task.settings)
    model = task.build_model()
    load_state(model, arrays)
    model.eval()
    weights = (1.0 - weight, weight) if len(model.branches) > 1 else (1.0,)
    words, picture = task.describe(model, weights, clip, regions)
    return Told(join_words(words), references, png(picture), out_of_distribution.warning(clip, usual or {}))


def _clip(task: Describes, video: str) -> tuple[Floats, Regions | None, tuple[str, ...]]:
    if video.startswith(TEST):
        number, size = video.removeprefix(TEST), task.source.size("test")
        if not size:
            raise ConfigError(
                f"{video!r} is a test clip, but the test clips of this run are not here: use a video file"
            )
        if not number.isdecimal() or int(number) >= size:
            raise ConfigError(f"expected a test clip from {TEST}0 to {TEST}{size - 1}, got {video!r}")
        clip, regions = task.source.clip("test", int(number))
        return clip, regions, tuple(join_words(c) for c in task.source.captions("test", int(number)))
    path = Path(video)
    if not path.is_file():
        raise ConfigError(f"expected a video file, or {TEST}N for a test clip, found no file {video!r}")
    return read_clip(path, task.settings.frames, task.settings.size), None, ()


def answer_of(task: Describes, vocabulary: Vocabulary, weight: float, usual: Mapping[str, float]) -> FileAnswer:
    """Describe how a model of this task captions a file. For `weight` and `usual`, see `inference.tell`."""
    s = task.settings

    def caption(model: Captioner, path: Path) -> str:
        weights = (1.0 - weight, weight) if len(model.branches) > 1 else (1.0,)
        return join_words(task.describe(model, weights, read_clip(path, s.frames, s.size))[0])

    def warning(path: Path) -> str:
        return out_of_distribution.warning(read_clip(path, s.frames, s.size), usual)

    alone = replace(s, data="own", folder="", vocabulary="")
    return FileAnswer(KINDS["clips"], caption, alone, {"vocabulary": capture_file(vocabulary.save, ".json")}, warning)
