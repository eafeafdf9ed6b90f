"""The page of `neurofed evaluate --html`: the scores, and the worst mistakes as images."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from neurofed import units
from neurofed.report.classes import build_class_section, list_score_cards
from neurofed.report.page import encode_image, render_page
from neurofed.report.parts import Card, Table
from neurofed.scoring.best import SELECTED
from neurofed.scoring.evaluation import Comparison, FolderEvaluation, ScoredFile

_MISTAKES_SHOWN: Final = 24
_PLOTS_SHOWN: Final = 6
"""Fewer of the images that the model must compute again."""
_REASONS_SHOWN, _PATHS_SHOWN = 50, 5


class _Mistake(NamedTuple):
    path: str
    image: str
    facts: list[tuple[str, str]]


class _Gallery(NamedTuple):
    about: str
    kind: str
    mistakes: list[_Mistake]


def render_evaluation(result: FolderEvaluation, draw: Callable[[ScoredFile], bytes]) -> str:
    """A complete page. `draw` makes a PNG file of a mistake, or nothing."""
    return render_page(
        "evaluation.html",
        result=result,
        facts=_list_facts(result),
        cards=_list_cards(result),
        gallery=_build_gallery(result, draw),
        classes=build_class_section(result.scores) if result.scores else None,
        left_out=_build_left_out_table(result),
    )


def _list_cards(result: FolderEvaluation) -> list[Card]:
    scores, both = result.scores, result.comparison
    cards = list_score_cards(scores.to_json()) if scores else []
    if both:
        cards.append(Card(both.title, both.format(both.score), "mean of the files", "measured"))
        cards.append(Card(both.baseline_title, both.format(both.baseline), "without a model", "measured"))
        if both.shipped is not None:
            cards.append(Card(f"{both.shipped_name} model", both.format(both.shipped), "without a run", "measured"))
    return cards


def _list_facts(result: FolderEvaluation) -> list[tuple[str, str]]:
    model = result.describe_model()
    if result.selected:
        model += f", {SELECTED}"
    facts = [("model", model), ("workload", result.workload), ("folder", str(result.folder)), ("layout", result.layout)]
    if result.actions:
        facts.append(("actions in the whole videos", result.actions.describe()))
    return [*facts, ("unknown", result.describe_unknown())]


def _build_gallery(result: FolderEvaluation, draw: Callable[[ScoredFile], bytes]) -> _Gallery:
    plotted = any(file.draw for file in result.mistakes)
    shown = result.mistakes[: _PLOTS_SHOWN if plotted else _MISTAKES_SHOWN]
    count, kind = f"{len(shown)} of {len(result.mistakes)}", "plots" if plotted else "captions"
    if result.comparison is None:
        about, kind = f"{count} wrong answers, the most confident first. Check that their labels are right.", "files"
    elif plotted:
        about = f"{count} images, the least gain over {result.comparison.baseline_title} first."
    else:
        about = f"{count} files, the lowest score first."
    return _Gallery(about, kind, [_describe_mistake(file, draw(file), result.comparison) for file in shown])


def _describe_mistake(file: ScoredFile, image: bytes, both: Comparison | None) -> _Mistake:
    if both is None:
        facts = [("true", file.expected), ("predicted", file.answer), ("confidence", units.percent(file.score))]
    else:
        facts = [("model", file.answer), ("reference", file.expected), (both.title, both.format(file.score))]
        facts += [(both.baseline_title, both.format(file.baseline))] if file.draw else []
    return _Mistake(file.path, encode_image(image) if image else "", facts)


def _build_left_out_table(result: FolderEvaluation) -> Table:
    """A row for each reason, so that many files with one reason do not hide the others."""
    by_reason: dict[str, list[str]] = {}
    for path, reason in result.left_out.items():
        by_reason.setdefault(reason, []).append(path)
    rows = [[reason, ", ".join(paths[:_PATHS_SHOWN]), str(len(paths))] for reason, paths in by_reason.items()]
    head = [("reason", ""), ("first files", ""), ("files", "counted")]
    return Table(head, rows[:_REASONS_SHOWN], compact=True)
