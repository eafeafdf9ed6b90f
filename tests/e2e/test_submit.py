"""What `submit` takes from the workers, and what happens to a run whose data nobody has."""

import time

import pytest
from click.testing import CliRunner
from support.pictures import pictures

from neurofed.cli import cli
from neurofed.errors import ConfigError, NotEnoughWorkersError

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def test_the_workers_decide_the_run_and_a_misspelt_name_holds_up_no_other(federation, tmp_path):
    def call(line, fleet_size="1"):
        arguments = [*line.split(), "--address", federation.address]
        return CliRunner().invoke(cli, arguments, env={"NEUROFED_WORKERS": fleet_size}, catch_exceptions=False)

    def join(data_name):
        options = ("--name", data_name, "--state-dir", data_name, "--data", f"{data_name}=photos")
        federation.start("worker", "join", federation.address, *options)

    pictures(tmp_path / "photos", "blue green", 10)
    federation.start_server()
    join("camera")
    federation.wait_for_streams(1)
    submit = "submit --preset tiny --rounds 1"
    with pytest.raises(ConfigError, match="did you mean 'camera'"):
        call(f"{submit} --data camrea")
    with pytest.raises(ConfigError, match="NEUROFED_WORKERS: expected a number"):
        call(submit, fleet_size="many")

    misspelt = f"{submit} --workload image-classification --preset small --data camrea"
    assert "did you mean 'camera'" in call(f"{misspelt} --run-id waits --join-timeout-s 9999").stderr
    call(f"{submit} --workload tclsta --preset small --data camera --run-id fails --join-timeout-s 0.1")
    chosen = call(f"{submit} --data camera --run-id chosen", fleet_size="5")
    assert "20 images of 2 classes on 1 worker: using --workload image-classification --workers 1" in chosen.stderr
    assert "warning" not in chosen.stderr
    assert federation.report("chosen")["state"] == "completed"
    assert "no worker offers the data 'camrea'" in call("runs").stdout
    end = federation.wait_for("fails", "run_finished").run_finished
    assert end.exit_code == NotEnoughWorkersError.exit_code
    assert "which are 'images'" in end.reason

    alone = call(f"{submit} --data camera --workers 1 --run-id alone --set workload.last_sums=true")
    assert "warning: The run gets no head refit" in alone.stderr

    join("camrea")
    report = federation.report("waits")
    assert (report["state"], report["reason"], report["workers"]) == ("completed", "", 1)


def test_workers_that_lack_their_data_are_named_with_the_remedy(federation, tmp_path, monkeypatch):
    def call(line):
        return CliRunner().invoke(cli, [*line.split(), "--address", federation.address], catch_exceptions=False)

    def join(name, words):
        federation.start(
            "worker", "join", federation.address, "--name", name, "--state-dir", name, f"--data=own={name}-data"
        )
        deadline_s = time.monotonic() + 100
        while words not in call("workers").stderr:
            assert time.monotonic() < deadline_s
            time.sleep(0.2)

    monkeypatch.setenv("NEUROFED_DEPLOYMENT", "compose")
    (tmp_path / "late-data").mkdir()
    federation.start_server()
    join("late", "late: the data folder 'own' has no examples")
    with pytest.raises(ConfigError, match=r"late: the data folder .* `docker compose restart worker`"):
        call("submit --data own")

    pictures(tmp_path / "broken-data", "blue green", 10)
    for path in sorted((tmp_path / "broken-data").glob("*/*"))[::2]:
        path.write_bytes(b"")
    join("broken", "broken: the data folder 'own' has unreadable files (10 of 20 examples)")
    submitted = call("submit --data own --preset tiny --rounds 1 --run-id r").stderr
    assert "10 images of 2 classes on 1 worker" in submitted
    for shown in (submitted, call("monitor r").output):
        assert shown.count("chgrp -R 10001") == shown.count("docker compose restart worker") == 1
