"""The page of `neurofed evaluate --html`: the scores, and the worst mistakes as images."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable
from html import escape
from typing import Final

from neurofed import units
from neurofed.report.classes import list_score_cards, render_classes, render_warnings
from neurofed.report.page import render_cards, render_facts, render_page, render_section
from neurofed.report.tables import render_table
from neurofed.scoring.best import SELECTED
from neurofed.scoring.evaluation import Comparison, FolderEvaluation, ScoredFile

_MISTAKES_SHOWN: Final = 24
_PLOTS_SHOWN: Final = 6
"""Fewer of the images that the model must compute again."""
_REASONS_SHOWN, _PATHS_SHOWN = 50, 5


def render_evaluation(result: FolderEvaluation, draw: Callable[[ScoredFile], bytes]) -> str:
    """A complete page. `draw` makes a PNG file of a mistake, or nothing."""
    scores, both = result.scores, result.comparison
    cards = list_score_cards(scores.to_json()) if scores else []
    if both:
        cards.append((both.title, both.format(both.score), "mean of the files", "measured"))
        cards.append((both.baseline_title, both.format(both.baseline), "without a model", "measured"))
        if both.shipped is not None:
            cards.append((f"{both.shipped_name} model", both.format(both.shipped), "without a run", "measured"))
    model = result.describe_model()
    if result.selected:
        model += f", {SELECTED}"
    facts = [("model", model), ("workload", result.workload), ("folder", str(result.folder)), ("layout", result.layout)]
    if result.actions:
        facts.append(("actions in the whole videos", result.actions.describe()))
    facts += [("unknown", unknown)] if (unknown := result.describe_unknown()) else []
    header = (
        f"<header><h1>Evaluation</h1>{render_facts(facts)}"
        f'<p class="soft">Scored {escape(result.scored)} {escape(both.method) if both else ""}</p>'
        f"{render_warnings(warning.text for warning in result.warnings)}"
        f'<dl class="numbers">{render_cards(cards)}</dl></header>'
    )
    classes = render_section("Classes", "", [], render_classes(scores)) if scores else ""
    parts = [header, _render_mistakes(result, draw), classes, _render_left_out(result)]
    return render_page(f"Evaluation of {result.run}", parts)


def _render_mistakes(result: FolderEvaluation, draw: Callable[[ScoredFile], bytes]) -> str:
    plotted = any(file.draw for file in result.mistakes)
    shown = result.mistakes[: _PLOTS_SHOWN if plotted else _MISTAKES_SHOWN]
    figures = "".join(_render_mistake(file, draw(file), result.comparison) for file in shown)
    count, kind = f"{len(shown)} of {len(result.mistakes)}", "plots" if plotted else "captions"
    if result.comparison is None:
        about, kind = f"{count} wrong answers, the most confident first. Check that their labels are right.", "files"
    elif plotted:
        about = f"{count} images, the least gain over {result.comparison.baseline_title} first."
    else:
        about = f"{count} files, the lowest score first."
    body = f'<div class="mistakes {kind}">{figures}</div>' if shown else ""
    return render_section("Worst mistakes", about, [], body)


def _render_mistake(file: ScoredFile, image: bytes, both: Comparison | None) -> str:
    if both is None:
        lines = [("true", file.expected), ("predicted", file.answer), ("confidence", units.percent(file.score))]
    else:
        lines = [("model", file.answer), ("reference", file.expected), (both.title, both.format(file.score))]
        lines += [(both.baseline_title, both.format(file.baseline))] if file.draw else []
    text = "".join(f'<p><span class="soft">{name}</span> {escape(value)}</p>' for name, value in lines if value)
    picture = f'<img src="data:image/png;base64,{b64encode(image).decode()}" alt="">' if image else ""
    return f'<figure>{picture}{text}<p class="soft path">{escape(file.path)}</p></figure>'


def _render_left_out(result: FolderEvaluation) -> str:
    """A row for each reason, so that many files with one reason do not hide the others."""
    by_reason: dict[str, list[str]] = {}
    for path, reason in result.left_out.items():
        by_reason.setdefault(reason, []).append(path)
    rows = [
        [escape(reason), escape(", ".join(paths[:_PATHS_SHOWN])), str(len(paths))]
        for reason, paths in by_reason.items()
    ]
    head = [("reason", ""), ("first files", ""), ("files", "counted")]
    table = render_table(head, rows[:_REASONS_SHOWN], compact=True) if rows else ""
    return render_section("Left out", "--json lists each file.", [], table)
