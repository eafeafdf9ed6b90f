"""The tables of faults say what the code says."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from click.testing import CliRunner

from neurofed.cli import cli
from neurofed.v1 import control_pb2, monitor_pb2

ROOT = Path(__file__).resolve().parents[3]
FAULTS = (ROOT / "docs" / "errors.md").read_text()
ROUNDS = (ROOT / "docs" / "runs.md").read_text()
ROWS = re.findall(r"^\| ([^|]*(?:`\w+`|\").*?) \|", FAULTS.partition("## A worker is lost")[2], re.MULTILINE)
EVENTS = {field.name for field in monitor_pb2.Event.DESCRIPTOR.oneofs_by_name["payload"].fields}
SOURCES = "\n".join(
    path.read_text()
    for package in ("neurofed", "server", "worker", "workloads")
    for path in (ROOT / package).rglob("*.py")
)


@pytest.mark.slow
@pytest.mark.parametrize("row", ROWS)
def test_events_and_messages_are_those_of_the_code(row: str) -> None:
    assert set(re.findall(r"`([a-z]+_[a-z]+)`", row)) <= EVENTS
    for quoted in re.findall(r'"([^"]*)"', row):
        for piece in filter(None, (piece.strip() for piece in quoted.split("…"))):
            assert piece in re.sub(r"\{[^}]*\}|%[sdg.1f]+", "…", SOURCES) or len(piece) < 3, piece


def test_the_tables_are_read() -> None:
    assert len(ROWS) > 25


def test_the_options_of_rounds_are_options_of_both_commands_and_keys_of_a_run_file() -> None:
    named = set(re.findall(r"^\| `--([a-z-]+)", ROUNDS, re.MULTILINE))
    assert {"updates", "buffer", "scale-work", "stall-timeout-s"} <= named
    assert {name.replace("-", "_") for name in named} <= {field.name for field in control_pb2.RunSpec.DESCRIPTOR.fields}
    for command in ("run", "submit"):
        text = CliRunner().invoke(cli, [command, "--help"]).output
        assert all(f"--{name}" in text for name in named)
