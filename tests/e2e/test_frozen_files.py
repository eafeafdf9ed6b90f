"""Frozen files with real processes. Each process has a cache of its own, as if it were on another machine."""

from __future__ import annotations

import json
import shutil

import pytest
import support.frozen
from support.frozen import SIZE_BYTES
from support.testbed.link import Link

pytestmark = pytest.mark.e2e

CHOSEN = ("--workload", "anchored", "--set", "workload.anchor=./source.txt", "--rounds", "2")


@pytest.fixture
def on_machine(federation, monkeypatch):
    """Chooses the machine of the processes that start next."""
    support.frozen.install(federation.folder)
    (federation.folder / "source.txt").write_text("first")
    return lambda name: monkeypatch.setenv("NEUROFED_FROZEN_CACHE", str(federation.folder / f"cache-{name}"))


def _submit(federation, run_id, *options):
    done = federation.command("submit", "--address", federation.address, *CHOSEN, "--run-id", run_id, *options)
    assert done.returncode == 0, done.stderr


def _read_digests(report):
    assert (report["state"], report["reason"]) == ("completed", "")
    return [row["model_sha256"] for row in report["rounds"]]


@pytest.mark.slow
def test_a_run_that_is_killed_during_the_transfer_resumes_to_the_same_bits_without_its_source(federation, on_machine):
    folder = federation.folder
    on_machine("reference")
    simulated = federation.command("simulate", *CHOSEN, "--workers", "1", "--processes", "1", "--json")
    expected = _read_digests(json.loads(simulated.stdout))
    on_machine("aggregator")
    server = federation.start_server("--out", "runs")
    with Link(federation.address, bytes_per_s=1 << 20) as link:
        join = ("worker", "join", link.address, "--name", "board", "--state-dir", "board")
        on_machine("board")
        worker = federation.start(*join)
        _submit(federation, "r", "--workers", "1")
        federation.wait_until(lambda: any(p.stat().st_size for p in folder.glob("board/frozen/.*.part")), "a piece")
        for process in (server, worker):
            process.kill()
            process.wait()
        (part,) = folder.glob("board/frozen/.*.part")
        kept_bytes, before_bytes = part.stat().st_size, link.bytes_down
        assert kept_bytes < SIZE_BYTES

        # The run moves to a machine whose source differs, and the connection breaks once more
        shutil.copytree(federation.runs / "r", folder / "moved" / "r")
        shutil.rmtree(federation.runs)
        federation.runs, link.bytes_per_s = folder / "moved", None
        (folder / "source.txt").write_text("second")
        on_machine("another aggregator")
        federation.start_server("--out", "moved", listen=federation.address)
        link.cut_after("down", 300_000)
        on_machine("board")
        federation.start(*join)
        report = federation.report("r")
        assert _read_digests(report) == expected
        assert link.cuts == 1
        assert link.bytes_down - before_bytes < SIZE_BYTES - kept_bytes + 500_000
        (file,) = report["frozen_files"]
        assert (file["value"], file["size_bytes"]) == (f"source.txt@sha256:{file['sha256']}", SIZE_BYTES)
        assert report["frozen_bytes_down"] >= SIZE_BYTES - kept_bytes
        assert report["final"]["bytes_down"] < 100_000

        (folder / "source.txt").write_text("first")
        _submit(federation, "later", "--workers", "1")
        later = federation.report("later")
        assert (_read_digests(later), later["frozen_bytes_down"]) == (expected, 0)


@pytest.mark.slow
def test_a_relay_passes_the_file_on_and_a_board_keeps_it_once_for_all_its_models(federation, on_machine):
    on_machine("aggregator")
    federation.start_server("--out", "runs")
    on_machine("relay")
    file = federation.folder / "relay-address"
    federation.start("relay", federation.address, "--name", "relay", "--workers", "1", "--address-file", str(file))
    federation.wait_until(file.exists, "a relay")
    on_machine("board")
    options = ("--name", "board", "--state-dir", "board", "--serve", "127.0.0.1:0")
    federation.start("worker", "join", file.read_text(), *options)
    _submit(federation, "r", "--workers", "1", "--strategy", "tree")
    report = federation.report("r")
    assert len(_read_digests(report)) == 2
    assert SIZE_BYTES < report["frozen_bytes_down"] < SIZE_BYTES + 1000
    federation.wait_until((federation.folder / "board" / "model.safetensors").exists, "the deployed model")
    assert [path.name for path in federation.folder.glob("board/frozen/*")] == [report["frozen_files"][0]["sha256"]]
    assert (federation.folder / "board" / "model.safetensors").stat().st_size < 100_000


@pytest.mark.slow
def test_a_board_that_joins_a_restarted_aggregator_gets_the_model_in_use_with_its_file(federation, on_machine):
    on_machine("aggregator")
    server = federation.start_server("--out", "runs")
    federation.start_workers(1)
    _submit(federation, "r", "--workers", "1")
    digest = federation.report("r")["frozen_files"][0]["sha256"]
    server.kill()
    server.wait()
    on_machine("another aggregator")
    federation.start_server("--out", "runs", listen=federation.address)
    on_machine("board")
    federation.start("worker", "join", federation.address, "--name", "late", "--state-dir", "late", "--serve", "0")
    federation.wait_until((federation.folder / "late" / "model.safetensors").exists, "the model")
    assert (federation.folder / "late" / "frozen" / digest).exists()
