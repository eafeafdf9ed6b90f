"""The result of scoring a trained model on a folder."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from neurofed import metrics
from neurofed.scoring.actions import ActionScores
from neurofed.scoring.best import format_score, get_score_title
from neurofed.scoring.scores import Scores, ScoreWarning

CIDER, PSNR = "cider", "psnr-db"
_UNKNOWN_SHOWN: Final = 3


@dataclass(frozen=True, slots=True)
class ScoredFile:
    """A model's answer for one file.

    Attributes:
        path: the file, relative to the folder.
        score: of a classifier, its confidence in the answer. Otherwise CIDEr-D, or PSNR in dB.
        baseline: the same score without a model. None for a classifier.
        answer: the predicted class, or the caption.
        expected: the true class, or the first reference caption.
        draw: makes a PNG file that shows the answer. With None, the file itself is shown.
        shipped: the score of the model that comes with NeuroFed, if there is one.
    """

    path: str
    score: float
    baseline: float | None = None
    answer: str = ""
    expected: str = ""
    draw: Callable[[], bytes] | None = field(default=None, repr=False, compare=False)
    shipped: float | None = None


@dataclass(frozen=True, slots=True)
class Comparison:
    """The mean score of captions or enlarged images, beside that of a baseline without a model.

    Attributes:
        metric: `cider`, `psnr-db` or `texture-db`.
        baseline_name: `constant` or `bicubic`.
        method: how the scores were measured, as a sentence.
        files: at least one, the worst first.
        shipped_name: what the model of `ScoredFile.shipped` is called: `shipped` or `pretrained`.
    """

    metric: str
    baseline_name: str
    method: str
    files: Sequence[ScoredFile] = field(repr=False)
    shipped_name: str = metrics.SHIPPED

    @property
    def score(self) -> float:
        """The model's mean score."""
        return sum(file.score for file in self.files) / len(self.files)

    @property
    def baseline(self) -> float:
        """The baseline's mean score."""
        return sum(file.baseline or 0.0 for file in self.files) / len(self.files)

    @property
    def shipped(self) -> float | None:
        """The mean score of the model that comes with NeuroFed. None if there is no such model."""
        scores = [file.shipped for file in self.files if file.shipped is not None]
        return sum(scores) / len(scores) if scores else None

    @property
    def title(self) -> str:
        """The usual name of the metric."""
        return get_score_title(self.metric)

    @property
    def baseline_title(self) -> str:
        """The baseline in words."""
        return "a constant caption" if self.baseline_name == "constant" else self.baseline_name

    def format(self, value: float | None) -> str:
        """A score with its unit."""
        return format_score(self.metric, value)


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class FolderEvaluation:
    """The scores of a model on the files of a folder. `neurofed.evaluate` returns it.

    Attributes:
        folder: the folder.
        workload: the model's workload.
        run: name of the run that trained the model.
        round_number: the round that made the model.
        selected: whether the model was chosen as the best on the run's held-out data.
        layout: how the folder was read, such as `CLASS/FILE`.
        scored: which files were scored, in words.
        scores: of a classifier: accuracy, interval and confusion matrix. Otherwise None.
        comparison: of captions or enlarged images: the score and its baseline. Otherwise None.
        mistakes: the worst first. Of a classifier they are all wrong answers, otherwise all answers.
        left_out: the reason for each file or folder that was not scored, except those of the training split.
        warnings: reasons not to trust the model or the scores.
        unknown: the scored files that are unlike the training data, the most unlike first. None if the model cannot
            tell.
        actions: how well the model finds the labelled time ranges in their whole videos. None without such ranges,
            or if the model does not find actions.
    """

    folder: Path
    workload: str
    run: str
    round_number: int
    selected: bool
    layout: str
    scored: str
    scores: Scores | None
    comparison: Comparison | None
    mistakes: Sequence[ScoredFile]
    left_out: Mapping[str, str]
    warnings: Sequence[ScoreWarning]
    unknown: Sequence[str] | None = None
    actions: ActionScores | None = None

    @property
    def examples(self) -> int:
        """Number of files that were scored."""
        return self.scores.examples if self.scores else len(self.mistakes)

    @property
    def accuracy(self) -> float | None:
        """Fraction of the files that were classified correctly. None unless the model is a classifier."""
        return self.metrics.get(metrics.ACCURACY)

    @property
    def balanced_accuracy(self) -> float | None:
        """Mean recall of the classes. None unless the model is a classifier."""
        return self.metrics.get(metrics.BALANCED_ACCURACY)

    @property
    def metrics(self) -> dict[str, float]:
        """The main scores by name, such as `accuracy`, or `psnr-db` and `psnr-db/bicubic`."""
        if scores := self.scores:
            return {metrics.ACCURACY: scores.accuracy, metrics.BALANCED_ACCURACY: scores.balanced_accuracy}
        if both := self.comparison:
            shipped = {} if both.shipped is None else {f"{both.metric}/{both.shipped_name}": both.shipped}
            return {both.metric: both.score, f"{both.metric}/{both.baseline_name}": both.baseline, **shipped}
        return {}

    def describe_model(self) -> str:
        """Which model was scored, in words."""
        return f"run {self.run}, round {self.round_number}"

    def describe_unknown(self) -> str:
        """How many files are unlike the training data, in words. Empty if the model cannot tell."""
        if self.unknown is None:
            return ""
        text = f"{len(self.unknown)} of {self.examples} files are unlike the training data"
        if self.unknown:
            text += ": " + ", ".join(self.unknown[:_UNKNOWN_SHOWN])
        if len(self.unknown) > _UNKNOWN_SHOWN:
            text += " and others"
        return text

    def to_json(self) -> dict[str, Any]:
        """What `neurofed evaluate --json` prints. A classifier also has the keys of `Scores.to_json`."""
        return {
            "folder": str(self.folder),
            "model": {
                "workload": self.workload,
                "run": self.run,
                "round": self.round_number,
                "selected": self.selected,
            },
            "layout": self.layout,
            "scored": self.scored,
            "examples": self.examples,
            "metrics": self.metrics,
            **(self.scores.to_json() if self.scores else {}),
            **({"method": self.comparison.method} if self.comparison else {}),
            **({} if self.unknown is None else {"unknown": list(self.unknown)}),
            **({"actions": self.actions.to_json()} if self.actions else {}),
            "warnings": [warning._asdict() for warning in self.warnings],
            "left_out": dict(self.left_out),
            "mistakes": [
                {"file": m.path, "expected": m.expected, "answer": m.answer, "score": m.score, "baseline": m.baseline}
                for m in self.mistakes
            ],
        }

    def __repr__(self) -> str:
        scores = ", ".join(f"{name} {value:.4g}" for name, value in self.metrics.items())
        return f"<FolderEvaluation of {self.examples} files: {scores}, {len(self.warnings)} warnings>"
