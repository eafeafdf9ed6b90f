"""Fills the marked places of the manual with their tables."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from benchmarks.report import writer
from benchmarks.report.current_rows import merge_results
from benchmarks.report.manual_tables import images, links, own_networks, papers, scale, skew, super_resolution, videos
from benchmarks.report.manual_tables.grid import Benchmarks, ResultRows, ResultTable

DOCS: Final = writer.HERE.parent / "docs"
TABLES: Final[Mapping[str, Callable[[Benchmarks], ResultTable]]] = {
    "moving-digits": videos.tabulate_moving_digits,
    "gestures": videos.tabulate_gestures,
    "loose-clips": videos.tabulate_loose_clips,
    "fusion": videos.tabulate_fusion,
    "kinetics": videos.tabulate_kinetics,
    "captions": videos.tabulate_captions,
    "fine-tuning": images.tabulate_fine_tuning,
    "binary-resnet": images.tabulate_binary_resnet,
    "links": links.tabulate_links,
    "client-cost": scale.tabulate_client_cost,
    "million-clients": scale.tabulate_million_clients,
    "own-networks": own_networks.tabulate_own_networks,
    "skew": skew.tabulate_skew,
    "perceptual": super_resolution.tabulate_perceptual,
    "default-run": super_resolution.tabulate_default_run,
    "paper-parts": papers.tabulate_paper_parts,
}
"""The function of each table, by the name in its marker."""

_MARKED_TABLE: Final = re.compile(r"^<!-- table: (?P<name>\S+) -->\n(?:\|.*\n|\n)*(?P<end><!-- end -->)?", re.MULTILINE)


def load_benchmarks() -> Benchmarks:
    """The rows of all saved results."""
    return {name: ResultRows(result["rows"]) for name, result in merge_results(writer.load_results()).items()}


def fill_tables(text: str, benchmarks: Benchmarks) -> str:
    """The text of a page with current tables.

    Raises:
        ValueError: if a marker names no table, or if its end marker does not follow the table.
    """

    def render(marked: re.Match[str]) -> str:
        name = marked["name"]
        if name not in TABLES:
            raise ValueError(f"unknown table {name!r}; choose from {', '.join(TABLES)}")
        if not marked["end"]:
            raise ValueError(f"the table {name!r} has no end; put <!-- end --> directly after it")
        return f"<!-- table: {name} -->\n\n{TABLES[name](benchmarks).render()}\n\n{marked['end']}"

    return _MARKED_TABLE.sub(render, text)


def render_stale_pages(folder: Path = DOCS) -> dict[Path, str]:
    """The new text of each page whose tables differ from the saved results."""
    benchmarks = load_benchmarks()
    stale = {}
    for page in sorted(folder.rglob("*.md")):
        text = page.read_text(encoding="utf-8")
        filled = fill_tables(text, benchmarks)
        if filled != text:
            stale[page] = filled
    return stale
