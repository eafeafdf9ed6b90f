"""Classifies a file with an exported graph. An answer has the keys of `neurofed predict --json`."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from .. import events
from ..answers import STILL_UNKNOWN_SCORE, STILL_WARNING, UNKNOWN_ABOVE, Prediction
from ..clips.joint import JointReader
from ..timeline import find_shown_range
from ..videos import VideoWindow
from .graph import Graph
from .inputs import VideoInput

Answer = dict[str, Any]


def classify_file(graph: Graph, path: Path, window_s: float | None = None) -> Iterator[Answer]:
    """One answer, or one for each window of a long video. Errors are those of the readers.

    With `window_s`, each video has windows of this length. Infinity gives one answer.
    """
    reader = graph.reader
    if not isinstance(reader, VideoInput) or path.suffix.lower() in events.ENDINGS:
        yield describe_outputs(graph.classes, *graph.run(reader.read(path)))
        return
    with reader.open(path) as video:
        if window_s == math.inf or not (window_s or reader.timeline.is_long(video)):
            yield _classify_window(graph, reader, video.as_window())
            return
        for window in video.iter_windows(window_s) if window_s else reader.timeline.iter_windows(path, video):
            answer = _classify_window(graph, reader, window)
            if shown := find_shown_range(window):
                yield {"start_s": round(shown[0], 3), "end_s": round(shown[1], 3), **answer}


def describe_outputs(classes: Sequence[str], outputs: NDArray[Any], unknown_score: Any = None) -> Answer:
    """The answer for a graph's outputs of one example."""
    if not classes:
        return {"outputs": outputs.tolist()}
    scores = sorted(zip(classes, outputs.tolist(), strict=True), key=lambda score: -score[1])
    answer: Answer = {"classes": [{"class": name, "confidence": confidence} for name, confidence in scores]}
    if unknown_score is not None:
        answer |= {"unknown": bool(unknown_score > UNKNOWN_ABOVE), "unknown_score": float(unknown_score)}
    return answer


def to_prediction(path: Path, answer: Answer) -> Prediction:
    """An answer that has classes, in the form from which `answers` makes its line."""
    scores = tuple((one["class"], one["confidence"]) for one in answer["classes"])
    given = {key: answer[key] for key in ("warning", "unknown_score", "start_s", "end_s") if key in answer}
    return Prediction(path, scores, **given)


def _classify_window(graph: Graph, reader: VideoInput, window: VideoWindow) -> Answer:
    example = reader.read_window(window)
    if not example.size:
        equal = np.full(len(graph.classes), 1 / len(graph.classes))
        return {**describe_outputs(graph.classes, equal, STILL_UNKNOWN_SCORE), "warning": STILL_WARNING}
    answer = describe_outputs(graph.classes, *graph.run(example))
    is_known_by_appearance = isinstance(reader.reader, JointReader) and not answer.get("unknown")
    if reader.timeline.lacks_action(window, is_known_by_appearance=is_known_by_appearance):
        answer["warning"] = STILL_WARNING
    return answer
