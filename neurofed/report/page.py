"""The frame of an HTML page: one file without scripts, which loads no other files."""

from __future__ import annotations

from collections.abc import Iterable
from html import escape
from importlib import resources

from neurofed.report.tables import render_tag

PROVENANCE_LEGEND = (
    f"<p>{render_tag('measured')}: measured on the workers' machines. {render_tag('counted')}: exact counts of the "
    f"emulator. {render_tag('modelled')}: computed from these counts by the chip's cost model; no real chip was "
    "measured.</p>"
)


def render_page(title: str, parts: Iterable[str]) -> str:
    """A complete page.

    Args:
        title: plain text.
        parts: HTML; empty ones are left out.
    """
    body = "\n".join(part for part in parts if part)
    return (
        '<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n'
        '<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        f"<title>{escape(title)} · NeuroFed</title>\n<style>\n{read_style()}</style>\n</head>\n"
        f"<body>\n{body}\n</body>\n</html>\n"
    )


def read_style() -> str:
    """The style sheet of all pages."""
    return resources.files("neurofed.report").joinpath("report.css").read_text(encoding="utf-8")


def render_section(title: str, about: str, figures: Iterable[str], more: str = "") -> str:
    """A section of a page; empty if it has no content.

    Args:
        title: plain text.
        about: plain text below the title.
        figures: HTML, side by side if the page is wide enough.
        more: HTML below them.
    """
    drawn = "\n".join(figures)
    if not drawn and not more:
        return ""
    description = f'<p class="what">{escape(about)}</p>' if about else ""
    grid = f'<div class="grid2">\n{drawn}\n</div>' if drawn else ""
    return f"<section>\n<h2>{escape(title)}</h2>\n{description}{grid}{more}\n</section>"


def render_figure(title: str, provenance: str, body: str, classes: str = "") -> str:
    """A chart with its title, and a mark for the source of its numbers."""
    caption = f"<figcaption><h3>{escape(title)}</h3>{render_tag(provenance)}</figcaption>"
    return f'<figure class="{classes}">{caption}{body}</figure>' if classes else f"<figure>{caption}{body}</figure>"


def render_cards(cards: Iterable[tuple[str, str, str, str]]) -> str:
    """Each card has a name, a value, a remark, and the source of the value."""
    return "".join(
        f'<div><dt>{escape(name)}</dt><dd class="big">{escape(value)}</dd>'
        f'<dd class="also">{escape(also)}</dd><dd>{render_tag(kind)}</dd></div>'
        for name, value, also, kind in cards
    )


def render_facts(facts: Iterable[tuple[str, str]]) -> str:
    """A line of names with their values, as plain text. Empty values are left out."""
    items = "".join(f"<div><dt>{escape(name)}</dt><dd>{escape(value)}</dd></div>" for name, value in facts if value)
    return f'<dl class="facts">{items}</dl>'
