"""An aggregator that nobody looks after: a long run, a disk that takes no writes, and a clock that is set back."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest
from support.common import need_program
from support.long_run import play_run, write_log
from support.testbed import dashboard, plugin
from support.testbed.clock import JumpingClock
from support.testbed.processes import Fleet, stub_run

from neurofed.cli.live.follow import follow_any_run
from neurofed.client import AggregatorClient

_MOUNTS = {
    "read-only": "cp -r stored/. runs && mount -o remount,ro,bind runs",
    "full": "cp -r stored/. runs && { cat /dev/zero >runs/ballast || true; }",
}


@pytest.mark.parametrize("problem", _MOUNTS)
def test_a_long_run_is_served_from_a_disk_that_takes_no_writes(tmp_path, capsys, problem):
    need_program("unshare")
    if subprocess.run(["unshare", "-rm", "mount", "-t", "tmpfs", "tmpfs", tmp_path], check=False).returncode:
        pytest.skip("needs user namespaces")
    write_log(tmp_path / "stored" / "old", play_run("old", 210))
    (tmp_path / "runs").mkdir()
    script = f'mount -t tmpfs -o size=8m tmpfs runs && {_MOUNTS[problem]} && exec "$@"'
    command = ["unshare", "-rm", "sh", "-c", script, "sh", sys.executable, "-m", "neurofed", "server", "--out", "runs"]
    command += ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as server:
        try:
            page = next(line for line in server.stderr if "dashboard is at" in line).split("/")[-2]
            address = next(line for line in server.stderr if "listening on" in line).split("listening on ")[1]
            state = json.loads(dashboard.fetch(page, "/api/runs/old/snapshot"))
            assert state["run"]["figures"]["rounds"] == 210
            assert len(state["rounds"]) < 150
            assert b"Earlier rounds" in dashboard.fetch(page, "/api/runs/old/report")
            assert b"neurofed_rounds_total 210.0" in dashboard.fetch(page, "/metrics")
            (alert,) = json.loads(dashboard.fetch(page, "/api/workers"))["attention"]
            assert alert["summary"] == f"The disk of the runs, at {tmp_path / 'runs'}, is {problem}"
            with AggregatorClient(address.partition(",")[0]) as client:
                assert follow_any_run(client, "", None) == client.snapshot()
        finally:
            server.kill()
    printed = [
        line.split("/")[0] for line in capsys.readouterr().out.splitlines() if "energy" in line and "/210" in line
    ]
    assert printed[-60:] == [f"round {number}" for number in range(151, 211)]
    assert len(printed) < 70  # a few older ones have stayed whole, such as the best


def test_a_continual_run_goes_on_after_its_clock_was_set_back(tmp_path):
    clock = JumpingClock(tmp_path / "clock")
    run = stub_run(1, 1000)
    run.every_s = 1
    with Fleet(tmp_path, 1, linked=False, environment=clock.add_to(plugin.environment(tmp_path / "plugin"))) as fleet:
        fleet.submit("r", run)
        for days in (1, 2, 3):  # a jump during a round would do no harm
            fleet.wait_for("r", "run_paused", fleet.count("r", "run_paused") + 1)
            clock.shift(-86_400 * days)
        fleet.wait_for("r", "checkpoint_written", fleet.count("r", "checkpoint_written") + 1)
        assert not fleet.is_finished("r")
