"""What `submit` takes from the workers, and what happens to a run whose data nobody has."""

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

    misspelt = f"{submit} --workload image-classification --data camrea"
    assert "did you mean 'camera'" in call(f"{misspelt} --run-id waits --join-timeout-s 9999").stderr
    call(f"{submit} --workload tclsta --data camera --run-id fails --join-timeout-s 0.1")
    chosen = call(f"{submit} --data camera --run-id chosen", fleet_size="5")
    assert "20 images of 2 classes on 1 worker: using --workload image-classification --workers 1" in chosen.stderr
    assert federation.report("chosen")["state"] == "completed"
    assert "no worker offers the data 'camrea'" in call("runs").stdout
    end = federation.wait_for("fails", "run_finished").run_finished
    assert end.exit_code == NotEnoughWorkersError.exit_code
    assert "which are 'images'" in end.reason

    join("camrea")
    report = federation.report("waits")
    assert (report["state"], report["reason"], report["workers"]) == ("completed", "", 1)
