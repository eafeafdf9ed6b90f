"""Lets a model find the actions in the videos that a table of time ranges describes, and scores them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence

from neurofed.scoring.actions import MIN_OVERLAP, Action, ActionScores, count_right
from workloads.own_data import Example
from workloads.prediction import Prediction
from workloads.prediction.predictor import Predictor
from workloads.prediction.scan import FileScan
from workloads.readers.answers import join_windows
from workloads.readers.clip_paths import ClipPath


def group_ranges(examples: Iterable[Example]) -> dict[str, list[Action]]:
    """The examples that are time ranges, by the path of their whole video."""
    ranges = defaultdict(list)
    for example in examples:
        clip = ClipPath.parse(example.path)
        if clip.time_range:
            ranges[clip._replace(time_range=None).format()].append(Action(*clip.time_range, example.label))
    return dict(ranges)


def score_actions(predictor: Predictor, scan: FileScan, all_examples: Sequence[Example]) -> ActionScores | None:
    """Score the time ranges of a scan, which advances once for each video. None if there are no ranges.

    What is found in other ranges, such as those for training, is neither right nor wrong.
    """
    scored_paths = {example.path for example in scan.examples}
    others = group_ranges(example for example in all_examples if example.path not in scored_paths)
    labelled = found = right = 0
    for video, ranges in group_ranges(e for e in scan.examples if e.path not in scan.failed).items():
        predictions = list(predictor.predict_actions(scan.folder / video))
        scan.advance()
        if predictions and predictions[-1].error:
            scan.failed[video] = predictions[-1].error
            continue
        actions = [action for action in _list_actions(predictions) if not _lies_in(action, others.get(video, ()))]
        labelled += len(ranges)
        found += len(actions)
        right += count_right(actions, ranges)
    return ActionScores(labelled, found, right) if labelled else None


def _list_actions(predictions: Iterable[Prediction]) -> list[Action]:
    """The lines that `neurofed predict` prints, without those that say `unknown`."""
    lines: list[Prediction] = []
    for prediction in predictions:
        if lines and (joined := join_windows(lines[-1], prediction)):
            lines[-1] = joined
        else:
            lines.append(prediction)
    return [Action(line.start_s or 0.0, line.end_s or 0.0, line.label) for line in lines if not line.unknown]


def _lies_in(action: Action, ranges: Iterable[Action]) -> bool:
    shared_s = sum(max(0.0, min(action.end_s, end_s) - max(action.start_s, start_s)) for start_s, end_s, _ in ranges)
    return shared_s >= MIN_OVERLAP * (action.end_s - action.start_s)
