"""The scores of stored models at each site, as JSON and as the cells of a table."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from neurofed import metrics, units
from neurofed.events.summary import one_line
from neurofed.scoring.best import format_references, format_score, get_score_title, is_fraction
from neurofed.scoring.exchanged import describe_exchanged
from neurofed.scoring.scores import format_interval
from neurofed.v1.control_pb2 import ScoreSitesResponse, SiteRow, SiteScore

LIST_ADVICE: Final = "The worker's log names a file that lists these examples."
_TOTAL: Final = "all unseen"
_VERDICTS: Final = {"better": "better", "not-better": "worse", "undecided": "no clear difference"}
_AGREEMENT_NOTE: Final = (
    "Agreement is no score on new data: it compares the model with labels that it may have been trained on, because "
    "the site has too few others. A new person, session or folder `test` gives the site a score."
)
_COUNTS_NOTE: Final = "A worker tells its weakest classes only with `--data-tells counts`."
_MASKED_NOTE: Final = "Under secure aggregation, workers send no counts, and each site has the same weight."
_HELD_BACK_NOTE: Final = (
    "Some examples are left out at {sites}, because the difference to an earlier answer would reveal their labels. "
    "They count once more examples have changed."
)


def summarize_sites(table: ScoreSitesResponse, advice: str = LIST_ADVICE) -> dict[str, Any]:
    """What `neurofed evaluate --data NAME --json` prints. `advice` says how to find the exchanged examples."""
    models = list(table.models)
    return {
        "data": table.data,
        "models": models,
        "sites": [{"site": row.site, "scores": _to_json(models, row)} for row in table.sites],
        "total": _to_json(models, table.total) if table.total.scores else None,
        "warnings": [{"kind": "exchanged-classes", "text": f"{text} {advice}"} for text in _list_warnings(table)],
        "notes": _list_notes(table),
    }


def format_site_table(summary: Mapping[str, Any]) -> tuple[list[str], list[list[str]]]:
    """The titles and the rows. A row has a cell for each title, or ends early with the cause of a missing score."""
    is_comparison = len(summary["models"]) > 1
    rows = [(site["site"], site["scores"]) for site in summary["sites"]]
    if summary["total"] and len(rows) > 1:
        rows.append((_TOTAL, summary["total"]))
    titles = ["site", "model", "examples", "score (measured)", "95 % interval", "against the first", "weakest classes"]
    cells = [
        [site if not index else "", score["model"], *_format_cells(score)]
        for site, scores in rows
        for index, score in enumerate(scores)
    ]
    if is_comparison:
        return titles, cells
    titles, *cells = ([cell for column, cell in enumerate(row) if column not in (1, 5)] for row in (titles, *cells))
    return titles, cells


def _to_json(models: Sequence[str], row: SiteRow) -> list[dict[str, Any]]:
    return [
        {
            "model": model,
            "cause": score.cause or None,
            "examples": score.examples or None,
            "is_agreement": score.is_agreement,
            "headline": score.name or None,
            "score": score.metrics.get(score.name),
            "interval": list(score.interval) or None,
            "metrics": dict(sorted(score.metrics.items())),
            "weakest": [{"name": one.name, "examples": one.examples, "recall": one.recall} for one in score.weakest],
            "exchanged": list(score.exchanged.classes) if score.HasField("exchanged") else None,
            "holds_back": score.holds_back,
            "verdict": score.verdict or None,
        }
        for model, score in zip(models, row.scores, strict=False)
    ]


def _format_cells(score: Mapping[str, Any]) -> list[str]:
    if score["cause"]:
        return [f"no score: {score['cause']}"]
    name, interval = score["headline"], score["interval"]
    title = get_score_title(name)
    if score["is_agreement"]:
        title = "agreement" if name == metrics.ACCURACY else f"agreement: {title}"
    value = ", ".join(filter(None, (format_score(name, score["score"]), format_references(score["metrics"], name))))
    ends = ""
    if interval:
        ends = (
            format_interval(interval) if is_fraction(name) else " to ".join(format_score(name, end) for end in interval)
        )
    weakest = ", ".join(f"{one_line(one['name'], 30)} {units.percent(one['recall'])}" for one in score["weakest"])
    return [str(score["examples"] or ""), f"{title} {value}", ends, _VERDICTS.get(score["verdict"], ""), weakest]


def _list_warnings(table: ScoreSitesResponse) -> list[str]:
    """One for each finding. Of several models, it names those that have it."""
    models_by_text: dict[str, list[str]] = {}
    for index, model in enumerate(table.models):
        scores = [row.scores[index] for row in table.sites if not row.scores[index].cause]
        if text := describe_exchanged(
            [score.exchanged for score in scores if score.HasField("exchanged")], len(scores)
        ):
            models_by_text.setdefault(text, []).append(model)
    return [
        f"{', '.join(models)}: {text}" if len(table.models) > 1 else text for text, models in models_by_text.items()
    ]


def _list_notes(table: ScoreSitesResponse) -> list[str]:
    scores = [score for row in table.sites for score in row.scores if not score.cause]
    held_back = [row.site for row in table.sites if any(score.holds_back for score in row.scores)]
    notes = {
        _AGREEMENT_NOTE: any(score.is_agreement for score in scores),
        _COUNTS_NOTE: any(map(_keeps_counts, scores)),
        _MASKED_NOTE: any(not score.examples for score in scores),
        _HELD_BACK_NOTE.format(sites=", ".join(held_back)): bool(held_back),
    }
    return [note for note, applies in notes.items() if applies]


def _keeps_counts(score: SiteScore) -> bool:
    return bool(score.examples) and score.metrics.get(metrics.ACCURACY, 1) < 1 and not score.weakest
