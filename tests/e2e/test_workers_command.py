"""`neurofed workers` against a real aggregator."""

from __future__ import annotations

import json
import sys
from typing import Any

import pytest

from neurofed.cli import cli

pytestmark = pytest.mark.e2e


def test_who_has_joined_is_listed(federation: Any, monkeypatch: pytest.MonkeyPatch, capsys: Any) -> None:
    federation.start_server("--out", "runs")
    address = ("--address", federation.address)
    empty = federation.command("workers", *address, "--json")
    assert (empty.returncode, empty.stdout) == (0, "[]\n"), empty.stderr
    for command in ("workers", "runs"):
        nothing = federation.command(command, *address)
        assert (nothing.returncode, nothing.stdout) == (0, "")
        assert f"no {command} yet" in nothing.stderr
    for worker in federation.start_workers(2):
        federation.wait_for_join(worker)
    federation.wait_until(
        lambda: all(row["rss_bytes"] for row in json.loads(federation.command("workers", *address, "--json").stdout)),
        "heartbeats",
    )
    rows = json.loads(federation.command("workers", *address, "--json").stdout)
    assert [(row["name"], row["state"], row["chip"], row["device"]) for row in rows] == [
        ("worker-0", "idle", "core20_28nm", "cpu"),
        ("worker-1", "idle", "core20_28nm", "cpu"),
    ]
    lines = federation.command("workers", *address).stdout.splitlines()
    assert [line.split()[:2] for line in lines] == [["worker-0", "idle"], ["worker-1", "idle"]]
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    cli.main(["workers", *address], standalone_mode=False)
    titles, first, _ = capsys.readouterr().out.splitlines()
    assert (titles.index("state"), titles.index("chip")) == (first.index("idle"), first.index("core20_28nm"))
