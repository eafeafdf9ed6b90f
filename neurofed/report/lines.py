"""A run as lines of text, for logs, pipes and notebooks."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping

from neurofed import metrics, units
from neurofed.events.preparation import RANDOM_START, describe_preparation, find_sums_warnings
from neurofed.events.summary import is_finished, one_line
from neurofed.options.plan import read_plan
from neurofed.options.standing import format_utc, is_standing
from neurofed.report.data import headline, round_data
from neurofed.report.own_data import score_range
from neurofed.report.quality import WARNING_TITLES, ModelQuality, find_warnings
from neurofed.report.tables import get_metric_formatter
from neurofed.report.uncounted import explains_cost_model
from neurofed.report.unscored import NO_SCORE, describe_unscored_run
from neurofed.scoring.best import DECIBEL_SCORES, choose_score, format_references, format_score, get_score_title
from neurofed.scoring.scores import ScoreWarning, format_interval
from neurofed.system.commands import adapt_commands
from neurofed.v1.monitor_pb2 import RoundView, Snapshot

_PREPARATION_INTERVAL_S = 10.0
_MIN_BALANCE_GAP = 0.01
"""A balanced accuracy that is closer to the accuracy tells the user nothing new."""


class SnapshotChanges:
    """Finds the differences between successive snapshots of a run."""

    def __init__(self) -> None:
        self._notes: list[str] = []
        self._round = 0
        self._knows_start = False
        self._warned: set[str] = set()
        self._preparation_unix_s = 0.0
        self._file_line = ""

    def notes(self, snapshot: Snapshot) -> list[str]:
        """The new notes since the last call."""
        notes = list(snapshot.notes)
        new, self._notes = _find_appended(self._notes, notes), notes
        return new

    def preparation(self, snapshot: Snapshot) -> list[str]:
        """A line about the backbone and each download at once, and about features or transfers every ten seconds."""
        line, now_s = describe_preparation(snapshot), snapshot.updated_unix_s
        if not line:
            self._preparation_unix_s = 0.0
            return []
        is_first = not self._preparation_unix_s
        if snapshot.preparing_file:
            is_due = is_first or line != self._file_line
            self._file_line = line
        else:
            is_due = not is_first and abs(now_s - self._preparation_unix_s) >= _PREPARATION_INTERVAL_S
        if is_first or is_due:
            self._preparation_unix_s = now_s or math.inf
        return [line] if is_due else []

    def start(self, snapshot: Snapshot) -> list[str]:
        """A line with the score of a trained round 0, when that has become known."""
        scores = snapshot.initial_metrics
        if self._knows_start or not scores or not read_plan(snapshot).has_trained_start:
            return []
        self._knows_start = True
        name = choose_score(snapshot.spec, scores)
        score = f"{get_score_title(name)} {format_score(name, scores.get(name))}"
        return [", ".join(filter(None, (f"before training: {score}", format_references(scores, name))))]

    def rounds(self, snapshot: Snapshot) -> list[RoundView]:
        """The rounds that have finished since the last call. A repeated round is returned again."""
        finished = [view for view in snapshot.rounds if is_finished(view) and not view.HasField("merged")]
        newest = finished[-1].round if finished else 0
        new = [view for view in finished if view.round > min(self._round, newest)]
        self._round = newest
        return new

    def announcements(self, snapshot: Snapshot) -> list[str]:
        """A warning as soon as it is known that the run gets no score, or starts without its sums."""
        texts = {
            NO_SCORE: describe_unscored_run(snapshot),
            "random-start": find_sums_warnings(snapshot).get("random-start", ""),
        }
        new = [ScoreWarning(kind, one_line(text)) for kind, text in texts.items() if text and kind not in self._warned]
        self._warned.update(warning.kind for warning in new)
        return list(map(format_warning, new))

    def warnings(self, snapshot: Snapshot) -> list[str]:
        """A line for each warning that is new since the last call, and for each one that no longer holds."""
        current, earlier = find_warnings(snapshot), self._warned
        self._warned = {warning.kind for warning in current}
        cleared = [f"no longer holds: {WARNING_TITLES[kind]}" for kind in sorted(earlier - self._warned)]
        return cleared + [format_warning(warning) for warning in current if warning.kind not in earlier]


def select_terminal_notes(snapshot: Snapshot, notes: Iterable[str]) -> list[str]:
    """The notes that a command prints during a run. The report has all notes.

    Explanations of the cost model are left out. So is the note of a random start, which a warning repeats.
    """
    workload = snapshot.spec.workload
    shown = (note for note in notes if not (note.startswith(RANDOM_START) or explains_cost_model(note, workload)))
    return list(map(adapt_commands, shown))


def format_round(snapshot: Snapshot, view: RoundView) -> str:
    """A finished round as one line of text."""
    row, name = round_data(view), headline(snapshot)
    spread = f" ({text})" if (text := format_score_range(view.metrics, name)) else ""
    if references := format_references(view.metrics, name):
        spread += f", {references}"
    balanced = view.metrics.get(metrics.BALANCED_ACCURACY)
    if balanced is not None and abs(balanced - view.metrics.get(metrics.ACCURACY, 0.0)) >= _MIN_BALANCE_GAP:
        spread += f", balanced accuracy {units.percent(balanced)}"
    if metrics.CONSTANT_CIDER in view.metrics:
        constant, different = view.metrics[metrics.CONSTANT_CIDER], view.metrics.get(metrics.DIFFERENT_CAPTIONS, 0)
        spread += f", constant caption {units.number(constant)}, {different:.0f} different captions"
    scores = "not scored"
    if view.metrics:
        score = get_metric_formatter(name)(row["metrics"].get(name))
        scores = f"{one_line(get_score_title(name), 20)} {score}{spread}, loss {units.number(row['loss'])}"
    if view.unfinished:
        scores += " (before the head refit)"
    return (
        f"round {view.round}/{snapshot.spec.rounds}: {scores},"
        f" energy {units.energy(row['energy_j'])} (modelled), {units.duration(row['wall_s'])}"
    )


def format_scores(quality: ModelQuality) -> str:
    """Accuracy, its interval, balanced accuracy and majority baseline, as far as they are known."""
    scores = quality.scores
    interval = f" (95 % interval {format_interval(scores.interval)})" if scores else ""
    parts = [
        f"accuracy {units.percent(quality.accuracy)}{interval}",
        f"balanced {units.percent(quality.balanced_accuracy)}",
    ]
    if scores and scores.confusion:
        parts.append(f"majority baseline {units.percent(scores.confusion.baseline)}")
    return ", ".join(parts)


def format_warning(warning: ScoreWarning) -> str:
    """A warning as one line."""
    return f"warning: {adapt_commands(warning.text)}"


def format_standing_run(snapshot: Snapshot) -> list[str]:
    """The current model of a standing run, and the workers' drift, the lowest first. Empty for other runs."""
    if not is_standing(snapshot.spec) or not snapshot.model_since_unix_s:
        return []
    refused = f", {snapshot.models_refused} refused so far" if snapshot.models_refused else ""
    lines = [f"current model: round {snapshot.model_round} since {format_utc(snapshot.model_since_unix_s)}{refused}"]
    name = headline(snapshot)
    scale = 100 if name == metrics.ACCURACY else 1
    unit = {metrics.ACCURACY: ", points", **dict.fromkeys(DECIBEL_SCORES, ", dB")}.get(name, "")
    if drifts := sorted((worker.drift[name], worker.name) for worker in snapshot.workers if name in worker.drift):
        each = ", ".join(f"{worker} {scale * change:+.3g}" for change, worker in drifts)
        lines.append(one_line(f"drift of {get_score_title(name)}{unit}: {each}"))
    return lines


def format_score_range(scores: Mapping[str, float], name: str) -> str:
    """Lowest and highest score among the workers; empty if they have no scores.

    Args:
        scores: the scores of a model, by name.
        name: the metric.
    """
    ends = score_range(scores, name)
    if not ends:
        return ""
    lowest, highest = map(get_metric_formatter(name), ends)
    if lowest == highest:
        return f"workers {lowest}"
    return f"workers {lowest.partition(' ')[0]}–{highest}"  # the unit stands once


def _find_appended(old: list[str], new: list[str]) -> list[str]:
    """The new items at the end of a list that may have lost its first items."""
    start = next(k for k in range(len(old) + 1) if old[k:] == new[: len(old) - k])
    return new[len(old) - start :]
