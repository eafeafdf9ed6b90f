"""One aggregator owns a folder of runs, and its workers free their state of a deleted run."""

import urllib.error
import urllib.request

import pytest

from neurofed.errors import RunStateError

pytestmark = pytest.mark.e2e


def try_to_delete(page, run_id):
    request = urllib.request.Request(f"{page}api/runs/{run_id}/delete", b"", {"X-NeuroFed": "1"})
    try:
        urllib.request.urlopen(request).close()
    except urllib.error.HTTPError as error:
        with error:
            if b"relay may predict" not in error.read():
                raise
        return False
    return True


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

    federation.wait_until(lambda: try_to_delete(page, "r"), "the relay to report that no worker predicts")
    server.kill()
    server.wait()
    federation.start_server("--out", "runs", listen=address)
    federation.start(*join)
    federation.wait_until(lambda: not state.exists(), "the worker to free the state")
