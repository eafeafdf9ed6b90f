"""Reads the manual, whose commands the tests follow."""

from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"


def read_section(page, heading):
    """The text under a heading of the second level, with its subsections."""
    _, found, rest = (DOCS / f"{page}.md").read_text().partition(f"\n## {heading}\n")
    assert found, f"{page}.md has no section {heading!r}"
    return "\n" + rest.partition("\n## ")[0]
