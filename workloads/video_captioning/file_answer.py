"""Captions of single clips, for `neurofed predict` and model files."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from workloads.own_data import KINDS
from workloads.prediction import FileAnswer
from workloads.prediction.written import written
from workloads.video_captioning.clips import likeness
from workloads.video_captioning.clips.sources import read_clip
from workloads.video_captioning.model import Captioner
from workloads.video_captioning.telling import Describes
from workloads.video_captioning.text.sentences import text_of
from workloads.video_captioning.text.vocabulary import Vocabulary


def answer_of(task: Describes, vocabulary: Vocabulary, weight: float, usual: Mapping[str, float]) -> FileAnswer:
    """Describe how a model of this task captions a file. For `weight` and `usual`, see `telling.tell`."""
    s = task.settings

    def caption(model: Captioner, path: Path) -> str:
        weights = (1.0 - weight, weight) if len(model.branches) > 1 else (1.0,)
        return text_of(task.describe(model, weights, read_clip(path, s.frames, s.size))[0])

    def warning(path: Path) -> str:
        return likeness.warning(read_clip(path, s.frames, s.size), usual)

    alone = replace(s, data="own", folder="", vocabulary="")
    return FileAnswer(KINDS["clips"], caption, alone, {"vocabulary": written(vocabulary.save, ".json")}, warning)
