"""Whether a run's model is good: its scores and the warnings about it. Page, terminal, report and Prometheus use this.

It is computed from the snapshot each time, so a warning is gone as soon as it no longer holds.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Any, Final, NamedTuple

from neurofed import metrics, units
from neurofed.events.merging import RECENT_ROUNDS
from neurofed.events.preparation import find_sums_warnings
from neurofed.events.summary import EVALUATED_BY_WORKERS, find_evaluator, one_line
from neurofed.options.compatibility import is_masked
from neurofed.options.plan import has_finished_model, read_plan
from neurofed.options.standing import is_standing
from neurofed.report.best import is_selected
from neurofed.report.decision import NOT_DEPLOYED, REFUSED_MODEL, describe_refused_model, describe_undeployed_model
from neurofed.report.gain import describe_worse_result
from neurofed.report.lost_work import find_lost_work
from neurofed.report.refused import REFUSED_WORKERS, describe_refused
from neurofed.report.sites import LIST_ADVICE
from neurofed.report.unfinished import UNFINISHED, describe_unfinished_run
from neurofed.report.unscored import NO_SCORE, describe_unscored_run
from neurofed.scoring.best import PSNR, SELECTED, balances_classes, format_score, get_score_title
from neurofed.scoring.exchanged import describe_exchanged
from neurofed.scoring.score_counts import unpack_counts
from neurofed.scoring.scores import Scores, ScoreWarning, find_warnings_without_counts
from neurofed.v1.control_pb2 import RunState
from neurofed.v1.monitor_pb2 import RoundView, Snapshot

WARNING_TITLES: Final[Mapping[str, str]] = {
    UNFINISHED: "The newest model awaits its final head refit",
    REFUSED_WORKERS: "A worker is refused because of its version",
    "other-code": "A process had old or other code of your package",
    "lost-classes": "A removed worker has taken classes with it",
    "quarantine": "A worker is in quarantine",
    "missing-workers": "A worker's updates are missing",
    "unreadable-data": "A worker cannot read many of its examples",
    "exchanged-classes": "A site's labels contradict the model",
    "skipped-steps": "Training steps were skipped",
    "silent-layers": "Layers never fire",
    REFUSED_MODEL: "The run has kept its earlier model",
    NOT_DEPLOYED: "The boards have kept another run's model",
    "worse-than-start": "Training has lowered a score",
    "majority-class": "No better than the majority class",
    "baseline": "No better than a method without a model",
    "never-predicted": "A class is never predicted",
    "rare-classes": "Rare classes are often missed",
    NO_SCORE: "The run has no score",
    "random-start": "Started from random weights, without a head refit",
    "partial-sums": "The head refit lacks workers",
    "pending-sums": "Some changes are not in the model yet",
    "unknown-classes": "The test data have classes that no worker has",
    "few-captions": "Too few captions",
    "simulated-inputs": "The small test images are simulated",
    "few-examples": "Too few scored examples",
    "still-rising": "Accuracy was still rising at the end",
}
"""Each kind of warning in a few words, the gravest first."""
_MIN_GAIN, _MIN_GAINED_EXAMPLES = 0.01, 3
"""A smaller gain of accuracy is no rise."""
_STANDARD_ERRORS_IN_MARGIN: Final = 1.96
_NAMES_SHOWN: Final = 5
_ENOUGH_CAPTIONED_CLIPS, _MAX_UNKNOWN_WORDS = 300, 0.2
_UNTRAINED_REMEDIES: Final = "on more examples, or from a pretrained model"
_BASELINES: Final = (
    (metrics.CIDER, metrics.CONSTANT_CIDER, "a constant caption"),
    (metrics.TEXTURE, f"{metrics.TEXTURE}/{metrics.BICUBIC}", "bicubic"),
    (PSNR, f"{PSNR}/{metrics.BICUBIC}", "bicubic"),
)
"""A score, the metric with its baseline, and the baseline in words. The first score that a run has counts."""


@dataclass(frozen=True, slots=True)
class ModelQuality:
    """The scores of a classifier's current model.

    Attributes:
        round_number: the round that made the model.
        evaluated_by: where it was scored, see `find_evaluator`.
        accuracy: fraction of correct examples.
        balanced_accuracy: mean recall of the classes. If a worker does not disclose its counts by class, it is the
            mean of the workers' values, weighted by their examples. Each covers only the classes that it holds out.
        scores: the counts behind them. None under secure aggregation, and in the logs of early versions.
        remark: which counts by class are missing, and why. Empty if none is.
        selected: whether the examples behind these scores have helped to choose the model.
    """

    round_number: int
    evaluated_by: str | None
    accuracy: float
    balanced_accuracy: float
    scores: Scores | None
    remark: str
    selected: bool = False

    def describe_source(self) -> str:
        """Which model was scored on what, such as `round 3, 51 held-out examples of the workers`."""
        examples = "held-out examples of the workers" if self.evaluated_by == EVALUATED_BY_WORKERS else "test examples"
        mark = f", {SELECTED}" if self.selected else ""
        return f"round {self.round_number}, {f'{self.scores.examples} ' if self.scores else ''}{examples}{mark}"

    def to_json(self, *, by_class: bool = True) -> dict[str, Any]:
        """The keys of `Scores.to_json`, and some more. Without `by_class` its size does not depend on the classes."""
        scores = self.scores
        confusion = scores.confusion if scores else None
        data = {
            **(scores.to_json() if scores and by_class else {}),
            "round": self.round_number,
            "evaluated_by": self.evaluated_by,
            "selected": self.selected,
            "source": self.describe_source(),
            "accuracy": self.accuracy,
            "accuracy_interval": list(scores.interval) if scores else None,
            "balanced_accuracy": self.balanced_accuracy,
            "examples": scores.examples if scores else None,
            "majority_class": confusion.majority_class if confusion else None,
            "majority_baseline": confusion.baseline if confusion else None,
            "unlisted_mistakes": confusion.unlisted if confusion else 0,
            "remark": self.remark,
        }
        data.pop("warnings", None)  # those of the run include them
        return data


def assess_model(snapshot: Snapshot) -> ModelQuality | None:
    """The scores of the newest model that was not refused, or of the one that the user has gone back to.

    None before the first trained model, and if the workload has no scores by class.
    """
    view = next((view for view in reversed(snapshot.rounds) if view.round == snapshot.scored_round), RoundView())
    if not snapshot.scored_round and read_plan(snapshot).has_trained_start:
        view = RoundView(metrics=snapshot.initial_metrics, sums=snapshot.initial_sums)
    accuracy, balanced = (view.metrics.get(name, math.nan) for name in (metrics.ACCURACY, metrics.BALANCED_ACCURACY))
    if not (0 <= accuracy <= 1 and 0 <= balanced <= 1):
        return None
    cells = tuple(snapshot.confusion) if snapshot.confusion_round == view.round else ()
    scores = _read_scores(tuple(view.sums), cells, balanced, tuple(snapshot.classes))
    evaluated_by = find_evaluator(view.metrics)
    remark = _describe_missing_counts(snapshot, scores, by_workers=evaluated_by == EVALUATED_BY_WORKERS)
    selected = is_selected(snapshot, view)
    return ModelQuality(view.round, evaluated_by, accuracy, balanced, scores, remark, selected)


def find_warnings(snapshot: Snapshot) -> list[ScoreWarning]:
    """The reasons not to trust a run's model or its accuracy, the gravest first. A kind occurs at most once."""
    is_unfinished = not has_finished_model(snapshot) and any(view.unfinished for view in snapshot.rounds[-2:])
    quality = None if is_unfinished else assess_model(snapshot)
    scores = quality.scores if quality else None
    balances = balances_classes(snapshot.spec)
    texts = dict(scores.find_warnings(balances=balances) if scores else ())
    if quality and not (scores and scores.confusion and scores.confusion.examples == scores.examples):
        means = find_warnings_without_counts(
            quality.accuracy, quality.balanced_accuracy, len(snapshot.classes), balances=balances
        )
        texts = dict(means) | texts
    texts["silent-layers"] = _describe_silent_layers(snapshot)
    if texts["silent-layers"]:  # they explain the missing classes, and more examples would not help
        texts["never-predicted"] = texts["rare-classes"] = ""
    texts |= find_sums_warnings(snapshot)
    texts[UNFINISHED] = describe_unfinished_run(snapshot)
    texts[REFUSED_MODEL] = describe_refused_model(snapshot)
    texts[NOT_DEPLOYED] = describe_undeployed_model(snapshot)
    texts["worse-than-start"] = describe_worse_result(snapshot)
    texts[NO_SCORE] = describe_unscored_run(snapshot)
    texts["baseline"] = _describe_baseline(snapshot)
    texts["few-captions"] = _describe_few_captions(snapshot)
    texts["simulated-inputs"] = _describe_simulated_inputs(snapshot)
    texts["unknown-classes"] = _describe_unknown_classes(snapshot.unknown_test_classes)
    texts["still-rising"] = _describe_rise(snapshot, scores.examples if scores else 0)
    texts |= find_lost_work(snapshot)
    texts[REFUSED_WORKERS] = _describe_refused(snapshot)
    if exchanged := describe_exchanged(snapshot.labels.exchanged, snapshot.labels.sites):
        texts["exchanged-classes"] = f"{exchanged} {LIST_ADVICE}"
    texts["other-code"] = _describe_other_code(snapshot)
    return [ScoreWarning(kind, one_line(texts[kind], 1000)) for kind in WARNING_TITLES if texts.get(kind)]


def _describe_refused(snapshot: Snapshot) -> str:
    text = describe_refused(snapshot.refused)
    if text and snapshot.until_upgraded:
        return f"{text} To train without a worker, stop it, and run `neurofed workers --forget NAME`."
    return text


def _describe_other_code(snapshot: Snapshot) -> str:
    notes = snapshot.code_notes
    more = f" The run's notes have {len(notes) - _NAMES_SHOWN} more." if len(notes) > _NAMES_SHOWN else ""
    return " ".join(f"{note}." for note in notes[:_NAMES_SHOWN]) + more


def _describe_silent_layers(snapshot: Snapshot) -> str:
    """The layers without a spike on any worker, in the newest round that has firing rates."""
    if read_plan(snapshot).start == "shipped":  # a trained network may have an idle block beside a shortcut
        return ""
    by_round = (metrics.parts(view.train_metrics, metrics.SPIKE_RATE) for view in reversed(snapshot.rounds))
    rates = next(filter(None, by_round), {})
    silent = sorted(name for name, rate in rates.items() if rate == 0)
    if not silent:
        return ""
    more = f" and {len(silent) - _NAMES_SHOWN} more" if len(silent) > _NAMES_SHOWN else ""
    subject = "The layer {} has" if len(silent) == 1 else "The layers {} have"
    return (
        f"{subject.format(', '.join(silent[:_NAMES_SHOWN]) + more)} not fired once in the last round, so what follows "
        "gets no input. Lower the neurons' threshold, scale up the weights or the inputs, add a batch norm, or use "
        "more time steps."
    )


def compute_interval(view: RoundView) -> list[float] | None:
    """The 95 % Wilson interval of a round's accuracy, widened for groups; None if its counts are not known."""
    try:
        return list(unpack_counts(view.sums, (), 0.0, ()).interval) if view.sums else None
    except ValueError:
        return None


@functools.lru_cache(maxsize=4)  # live views ask at each event
def _read_scores(
    sums: tuple[int, ...], cells: tuple[int, ...], balanced: float, classes: tuple[str, ...]
) -> Scores | None:
    try:
        return unpack_counts(sums, cells, balanced, classes)
    except ValueError:  # there are no sums, or the network has more outputs than classes
        return _read_scores(sums, (), balanced, classes) if cells else None


def _describe_missing_counts(snapshot: Snapshot, scores: Scores | None, *, by_workers: bool) -> str:
    allow = "`neurofed worker join --data-tells counts`"
    if scores and scores.confusion:
        if scores.confusion.examples == scores.examples:
            return ""
        return (
            f"The scores by class cover {scores.confusion.examples} of the {scores.examples} examples. The other "
            f"workers keep their counts by class: {allow} allows them."
        )
    if by_workers and is_masked(snapshot.spec):
        return "Under secure aggregation, workers send no counts. So there is no interval and no score by class."
    if by_workers and scores is None:
        return "The workers have sent no counts. So there is no interval and no score by class."
    if by_workers and snapshot.confusion_round <= snapshot.scored_round:  # else a restart has undone the newest round
        return f"The workers keep their counts by class. {allow} allows precision, recall and the confusion matrix."
    return ""


def _describe_baseline(snapshot: Snapshot) -> str:
    """Whether captions or enlarged images are no better than those that need no model."""
    view = next((view for view in reversed(snapshot.rounds) if view.round == snapshot.scored_round), None)
    if view is None and not read_plan(snapshot).has_trained_start:
        return ""
    scores = view.metrics if view else snapshot.initial_metrics
    is_pretrained = read_plan(snapshot).has_trained_start
    for name, key, title in [baseline for baseline in _BASELINES if baseline[0] in scores][:1]:
        if key in scores and scores[name] <= scores[key]:
            ours, theirs = format_score(name, scores[name]), format_score(name, scores[key])
            return (
                f"The model is no better than {title}: {get_score_title(name)} is {ours}, against {theirs}. "
                f"Train for more --rounds, {'or on more examples' if is_pretrained else _UNTRAINED_REMEDIES}."
            )
    return ""


def _get_newest_scores(snapshot: Snapshot) -> Mapping[str, float]:
    return next((view.metrics for view in reversed(snapshot.rounds) if view.metrics), snapshot.initial_metrics)


def _describe_few_captions(snapshot: Snapshot) -> str:
    scores = _get_newest_scores(snapshot)
    sentences = []
    if 0 < (clips := scores.get(metrics.CAPTIONED_CLIPS, 0)) < _ENOUGH_CAPTIONED_CLIPS:
        sentences.append(
            f"With only {clips:.0f} training clips, the model may be no better than copying the caption of the most "
            f"similar clip. With about {_ENOUGH_CAPTIONED_CLIPS} clips, the preset pretrained equals that, and clip "
            "beats it (measured on MSVD)."
        )
    unknown = scores.get(metrics.UNKNOWN_WORDS) or scores.get(f"{metrics.WORKERS}/{metrics.UNKNOWN_WORDS}", 0)
    if unknown > _MAX_UNKNOWN_WORDS:
        sentences.append(
            f"The vocabulary lacks {100 * unknown:.0f} % of the words in the workers' captions: lower "
            "workload.min_count, or give workload.vocabulary more words."
        )
    return " ".join(sentences)


def _describe_simulated_inputs(snapshot: Snapshot) -> str:
    if not _get_newest_scores(snapshot).get(metrics.SIMULATED_INPUTS):
        return ""
    return (
        "The run has made small test images from your sharp ones, by a simulated degradation. So its scores do not say "
        "what your real small images gain. Choose the workload.degradation that resembles those, or train on pairs."
    )


def _describe_unknown_classes(examples: Mapping[str, int]) -> str:
    if not examples:
        return ""
    names, more = sorted(examples)[:_NAMES_SHOWN], len(examples) - _NAMES_SHOWN
    return (
        f"The test data have classes that no worker has: {', '.join(map(repr, names))}"
        f"{f' and {more} more' if more > 0 else ''}. Their {sum(examples.values())} examples are missing from the "
        "accuracy. Rename their folders, or give the workers such examples."
    )


class _Rise(NamedTuple):
    """The accuracy before and after the last rounds of a run, and whether they differ by more than chance."""

    before: float
    after: float
    rounds: int
    is_clear: bool

    def describe(self) -> str:
        rounds = f"{self.rounds} rounds" if self.rounds > 1 else "round"
        return f"from {units.percent(self.before)} to {units.percent(self.after)} in the last {rounds}"


def _describe_rise(snapshot: Snapshot, examples: int) -> str:
    rise = _find_rise(snapshot, examples)
    if rise is None or not rise.is_clear:
        return ""
    return (
        f"The accuracy was still rising at the end, {rise.describe()}. More --rounds will probably give a better model."
    )


def describe_slight_rise(snapshot: Snapshot, examples: int) -> str:
    """A hint if the accuracy has risen at the end, but too little for a warning; else empty."""
    rise = _find_rise(snapshot, examples)
    if rise is None or rise.is_clear:
        return ""
    return f"The rise {rise.describe()} is within the margin of error. More --rounds may still help."


def _find_rise(snapshot: Snapshot, examples: int) -> _Rise | None:
    """Compares the last fifth of the rounds with the fifth before. `examples` is 0 if their number is not known."""
    if snapshot.state not in (RunState.RUN_STATE_COMPLETED, RunState.RUN_STATE_STOPPED) or is_standing(snapshot.spec):
        return None
    if any(view.unfinished for view in snapshot.rounds):  # their curve says little about the finished model
        return None
    scored = [view for view in snapshot.rounds if metrics.ACCURACY in view.metrics]
    curve = [view.metrics[metrics.ACCURACY] for view in scored]
    if read_plan(snapshot).sums_after_training and scored and scored[-1].round == snapshot.spec.rounds:
        curve.pop()  # its jump comes from the new head, not from the training
    if not _is_rising(curve, max(_MIN_GAIN, _MIN_GAINED_EXAMPLES / examples if examples else 0.0)):
        return None
    window = _count_last_rounds(curve)
    before, after = curve[-window - 1], curve[-1]
    variance = (before * (1 - before) + after * (1 - after)) / examples if examples else 0.0
    rounds = scored[len(curve) - 1].round - scored[len(curve) - 1 - window].round  # not all may have a score
    return _Rise(before, after, rounds, after - before > _STANDARD_ERRORS_IN_MARGIN * math.sqrt(variance))


def _count_last_rounds(curve: Sequence[float]) -> int:
    """A fifth of the rounds. Both compared parts must be among the rounds that a long run keeps whole."""
    return max(1, min(len(curve) // 5, (RECENT_ROUNDS - 1) // 2))


def _is_rising(curve: Sequence[float], min_gain: float) -> bool:
    """Whether the last rounds are better than those before, and no earlier round was as good as the last."""
    window = _count_last_rounds(curve)
    if len(curve) < 2 or not all(0 <= value <= 1 for value in curve):
        return False
    gain = fmean(curve[-window:]) - fmean(curve[-2 * window : -window])
    return gain >= min_gain - 1e-9 and curve[-1] > max(curve[:-window])
