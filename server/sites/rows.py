"""Checks the answers of the sites, and turns them into the rows of a table."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from neurofed import metrics
from neurofed.events.summary import one_line
from neurofed.options.compatibility import is_masked
from neurofed.scoring.best import choose_score, rate
from neurofed.scoring.paired import find_squares, word_gain
from neurofed.scoring.scores import Evaluation
from neurofed.transport import site_records
from neurofed.v1.control_pb2 import ExchangedClasses, RunSpec, ScoreSitesResponse, SiteRow, SiteScore, WeakClass
from server.rounds.evaluation import WorkerScores, combine_scores, read_scores
from server.sites.asking import SiteAnswers
from server.sites.models import StoredModel

_WEAKEST_SHOWN: Final = 3
_MAX_CAUSE_CHARS: Final = 400


class _Cell(NamedTuple):
    """A score as it is shown, and the counts behind it, if there is one."""

    shown: SiteScore
    scores: WorkerScores | None = None


def build_table(data: str, models: Sequence[StoredModel], answers: Sequence[SiteAnswers]) -> ScoreSitesResponse:
    """The table of the answers for each model."""
    table = ScoreSitesResponse(data=data, models=[model.name for model in models])
    complete: list[list[WorkerScores]] = []
    for site in sorted({site for of_model in answers for site in of_model}):
        cells = [
            _read_cell(site, _find_answer(site, found), model) for model, found in zip(models, answers, strict=True)
        ]
        scores = [cell.scores for cell in cells if cell.scores]
        for cell in cells[1:]:
            if cells[0].scores and cell.scores and not cell.shown.is_agreement:
                cell.shown.verdict = _compare(cells[0].shown.name, [(cells[0].scores, cell.scores)])
        table.sites.append(SiteRow(site=site, scores=[cell.shown for cell in cells]))
        if len(scores) == len(models) and not any(cell.shown.is_agreement for cell in cells):
            complete.append(scores)
    for index, model in enumerate(models if complete else ()):
        of_model = [scores[index] for scores in complete]
        total = WorkerScores(sum(one.examples for one in of_model), combine_scores(of_model))
        shown = _describe(total, model)
        if index:
            shown.verdict = _compare(table.total.scores[0].name, [(scores[0], scores[index]) for scores in complete])
        table.total.scores.append(shown)
    return table


def read_exchanged(site: str, answer: Mapping[str, Any], classes: Sequence[str]) -> ExchangedClasses | None:
    """The classes that seem exchanged at a site. They have no names if the worker's indices name none."""
    pair = answer.get(site_records.EXCHANGED)
    if not isinstance(pair, list):
        return None
    is_named = len(pair) == 2 and all(isinstance(index, int) and 0 <= index < len(classes) for index in pair)
    return ExchangedClasses(site=site, classes=[classes[index] for index in pair] if is_named else [])


def _find_answer(site: str, answers: SiteAnswers) -> Mapping[str, Any]:
    """A site behind a relay that has failed has the cause of that relay."""
    relay = next((name for name in answers if site.startswith(f"{name}/")), "")
    return answers.get(site) or answers.get(relay) or {site_records.CAUSE: "it has sent no scores of this model"}


def _read_cell(site: str, answer: Mapping[str, Any], model: StoredModel) -> _Cell:
    if site_records.CAUSE in answer:
        return _Cell(SiteScore(cause=one_line(str(answer[site_records.CAUSE]), _MAX_CAUSE_CHARS)))
    try:
        scores = read_scores({k: v for k, v in answer.items() if not k.startswith("site-")}, model.classes)
    except (TypeError, ValueError) as error:
        return _Cell(SiteScore(cause=one_line(f"its scores are impossible: {error}", _MAX_CAUSE_CHARS)))
    if scores is None or choose_score(RunSpec(), scores.scores) not in scores.scores:
        return _Cell(SiteScore(cause="the workload has given no score: see the worker's log"))
    shown = _describe(scores, model)
    shown.is_agreement = answer.get(site_records.AGREEMENT) is True
    shown.holds_back = answer.get(site_records.HOLDS_BACK) is True
    interval = answer.get(site_records.INTERVAL)
    ends = interval if isinstance(interval, list) else []
    if not shown.interval and len(ends) == 2 and all(isinstance(end, float) and math.isfinite(end) for end in ends):
        shown.interval.extend(ends)
    if shown.is_agreement:  # these examples are no sample of new ones
        shown.ClearField("interval")
    if exchanged := read_exchanged(site, answer, model.classes):
        shown.exchanged.CopyFrom(exchanged)
    return _Cell(shown, scores)


def _describe(found: WorkerScores, model: StoredModel) -> SiteScore:
    counts = found.scores.scores if isinstance(found.scores, Evaluation) else None
    values = {name: score for name, score in found.scores.items() if not name.startswith(f"{metrics.WORKERS}/")}
    shown = SiteScore(name=choose_score(RunSpec(), values), metrics=values)
    shown.examples = 0 if is_masked(model.run.spec) else min(found.examples, 2**63 - 1)
    if counts:
        shown.interval.extend(counts.interval)
    if counts and counts.confusion and counts.confusion.examples == counts.examples:
        missed = sorted(
            (row.recall, -row.examples, row.name)
            for row in counts.confusion.by_class
            if row.recall is not None and row.recall < 1
        )
        shown.weakest.extend(
            WeakClass(name=name, examples=-n, recall=recall) for recall, n, name in missed[:_WEAKEST_SHOWN]
        )
    return shown


def _compare(name: str, pairs: Sequence[tuple[WorkerScores, WorkerScores]]) -> str:
    """A worker sends paired sums only if it has scored both models on the same examples."""
    if not all(name in first.scores and name in later.scores for first, later in pairs):
        return ""
    gain = sum(
        (rate(name, later.scores[name]) - rate(name, first.scores[name])) * first.examples for first, later in pairs
    )
    return word_gain(gain, sum(find_squares(name, first.scores, later.scores) for first, later in pairs))
