"""The manual's result tables say what the saved results say."""

from __future__ import annotations

import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import pytest

from benchmarks.report.manual_tables.grid import NOT_MEASURED, ResultCell, ResultRows, ResultTable
from benchmarks.report.manual_tables.pages import DOCS, TABLES, fill_tables, render_stale_pages


@pytest.mark.slow
def test_the_committed_tables_are_those_of_the_committed_results() -> None:
    assert not list(render_stale_pages()), "run `make report`"


def test_every_table_is_on_one_page() -> None:
    manual = "\n".join(page.read_text() for page in DOCS.rglob("*.md"))
    assert sorted(re.findall(r"^<!-- table: (\S+) -->$", manual, re.MULTILINE)) == sorted(TABLES)


@pytest.mark.slow
def test_a_stale_table_is_replaced_and_the_prose_stays(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("Before.\n<!-- table: gestures -->\n| stale |\n<!-- end -->\nAfter.\n")
    text = render_stale_pages(tmp_path)[page]
    assert re.fullmatch(r"Before.\n<!-- table: gestures -->\n\n(\|.*\n)+\n<!-- end -->\nAfter.\n", text)
    assert "stale" not in text


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("<!-- table: typo -->\n<!-- end -->", "unknown table 'typo'"),
        ("<!-- table: gestures -->\nProse.\n<!-- table: fusion -->\n<!-- end -->", "'gestures' has no end"),
    ],
)
def test_a_wrong_marker_is_refused(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        fill_tables(text, {})


@pytest.mark.parametrize("name", TABLES)
def test_absent_rows_are_shown_as_not_measured(name: str) -> None:
    grid = TABLES[name](defaultdict(lambda: ResultRows([])))
    assert all(cells == [NOT_MEASURED] * (len(grid.head) - 1) for cells in grid.lines.values())


def test_a_mean_counts_the_seeds_that_have_the_figure() -> None:
    rows = ResultRows([{"seed": 0, "accuracy": 0.0}, {"seed": 1, "accuracy": 0.5}, {"seed": 2, "accuracy": None}])
    assert rows.average() == ResultCell("25.0 %", 2)
    assert ResultRows([{"seeds": 3, "accuracy": 0.5}]).average() == ResultCell("50.0 %", 3)


def test_two_experiments_are_not_averaged() -> None:
    with pytest.raises(ValueError, match="select one experiment"):
        ResultRows([{"seed": 0, "accuracy": 0.1}, {"seed": 0, "accuracy": 0.9}]).average()


def test_a_line_names_each_of_its_numbers_of_seeds() -> None:
    grid = ResultTable(["", "a", "b", "c"], {"ours": [ResultCell("5", 3), ResultCell("6", 1), NOT_MEASURED]})
    assert grid.render().endswith("| ours | 5 | 6 | not measured | 1 or 3 |")


@pytest.mark.slow
def test_the_command_does_not_import_torch() -> None:
    code = "import sys, benchmarks.report.manual_tables.__main__; sys.exit('torch' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], cwd=DOCS.parent, check=True)
