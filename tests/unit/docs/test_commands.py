"""Every command that the documentation shows is one that the command line understands."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from support.manual import parse_command

ROOT = Path(__file__).resolve().parents[3]


def _commands() -> Iterator[str]:
    """Every command of ours in a block of the README and the docs, without what is written behind it."""
    for page in (ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))):
        for block in re.findall(r"^```\w*[^\n]*\n(.*?)^```$", page.read_text(), re.MULTILINE | re.DOTALL):
            for line in re.findall(
                r"^(?:\$ )?(?:sudo /opt/neurofed/bin/)?neurofed (.+)$", block.replace("\\\n", " "), re.MULTILINE
            ):
                yield re.split(r" {3,}| [#>|─]| 2>", line)[0]


@pytest.mark.slow
@pytest.mark.parametrize("line", sorted(set(_commands())))
def test_every_command_in_the_docs_is_understood(line: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for placeholder in ("IMAGE", "VIDEO"):
        (tmp_path / placeholder).touch()
    parse_command(line)


@pytest.mark.parametrize("line", ["rum", "run --round 3", "provision tokens pki board-3", "provision token pki"])
def test_a_mistake_would_be_found(line: str) -> None:
    with pytest.raises(click.UsageError):
        parse_command(line)
