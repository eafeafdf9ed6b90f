"""Reads the manual, whose commands the tests follow."""

import contextlib
import shlex
from pathlib import Path

import click

from neurofed.cli import cli
from neurofed.errors import NeuroFedError

DOCS = Path(__file__).parents[2] / "docs"


def read_section(page, heading):
    """The text under a heading of the second level, with its subsections."""
    _, found, rest = (DOCS / f"{page}.md").read_text().partition(f"\n## {heading}\n")
    assert found, f"{page}.md has no section {heading!r}"
    return "\n" + rest.partition("\n## ")[0]


def parse_command(line):
    """Parse the arguments of `neurofed` without running the command. A mistake raises `click.UsageError`."""
    with contextlib.suppress(NeuroFedError):  # of files of the examples that are not here
        _parse_rest(cli, cli.make_context("neurofed", shlex.split(line)))


def _parse_rest(command, context):
    if isinstance(command, click.Group):
        _, child, arguments = command.resolve_command(context, [*context._protected_args, *context.args])
        assert child is not None
        _parse_rest(child, child.make_context(child.name, arguments, parent=context))
