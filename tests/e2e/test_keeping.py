"""One aggregator owns a folder of runs, and its workers free their state of a deleted run."""

import urllib.request

import pytest

from neurofed.errors import RunStateError

pytestmark = pytest.mark.e2e


@pytest.mark.slow
def test_a_worker_behind_a_relay_frees_a_run_that_was_deleted_in_its_absence(federation):
    server = federation.start_server("--out", "runs", "--http", "127.0.0.1:0")
    address, page = federation.address.splitlines()
    second = federation.command("server", "--listen", "127.0.0.1:0", "--out", "runs")
    assert (second.returncode, "another aggregator uses" in second.stderr) == (RunStateError.exit_code, True)

    file, state = federation.folder / "relay", federation.folder / "state/r"
    federation.start("relay", address, "--name", "relay", "--workers", "1", "--address-file", str(file))
    federation.wait_until(file.exists, "the relay")
    join = ("worker", "join", file.read_text(), "--name", "board", "--state-dir", "state")
    worker = federation.start(*join)
    options = ("--preset", "tiny", "--rounds", "2", "--local-steps", "1", "--strategy", "tree", "--replay", "2")
    federation.command("submit", "--address", address, "--workers", "1", "--run-id", "r", *options).check_returncode()
    assert federation.report("r")["state"] == "completed"
    assert not federation.events("r", "run_noted")
    worker.kill()
    assert state.exists()

    urllib.request.urlopen(urllib.request.Request(f"{page}api/runs/r/delete", b"", {"X-NeuroFed": "1"})).close()
    server.kill()
    server.wait()
    federation.start_server("--out", "runs", listen=address)
    federation.start(*join)
    federation.wait_until(lambda: not state.exists(), "the worker to free the state")
