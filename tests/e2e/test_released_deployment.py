"""An upgrade leaves the deployed models as version 0.9 has chosen them."""

import json
import shutil

import pytest
from support.pictures import pictures
from support.releases import unpack_release

from server.models.deployments import IN_USE_FILE

pytestmark = [pytest.mark.e2e, pytest.mark.drill]
RUN = ("--workload=image-classification", "--preset=tiny", "--workers=1", "--local-steps=1")


def test_an_upgraded_folder_keeps_its_deployed_models(federation, tmp_path_factory, monkeypatch):
    monkeypatch.setenv("NEUROFED_KERNELS", "reference")  # else the old version compiles its own
    old = unpack_release("0.9.0", tmp_path_factory.mktemp("old"))
    pictures(federation.folder / "images", "blue red", 10)

    def run(*arguments, source=old):
        command = federation.start(*arguments, "--address", federation.address, source=source)
        assert command.wait(100) == 0, federation.log_of(command)
        return federation.log_of(command)

    def list_deployed(folder, source):
        server = federation.start_server("--out", folder, source=source)
        listed = json.loads(run("use", "--json", source=source))
        server.kill()
        server.wait()
        return {row["data"]: (row["run"], row["round"], row["pinned"], row["followed"]) for row in listed}

    federation.start_server("--out", "runs", source=old)
    data = (f"--data={name}=images" for name in ("yard", "door", "gate"))
    federation.start("worker", "join", federation.address, "--name=board", "--threads=1", *data, source=old)
    run("submit", *RUN, "--data=yard", "--run-id=continual", "--every-s=9999", "--rounds=99", "--burst=2")
    federation.wait_for("continual", "run_paused")
    for name in ("yard-1", "door-1", "door-2", "gate-1", "gate-2"):
        run("submit", *RUN, f"--data={name[:4]}", f"--run-id={name}", "--rounds=2")
        federation.wait_for(name, "run_finished")
    run("use", "door-1")
    run("use", "gate-1@1")
    for process in federation.processes:
        process.kill()
        process.wait()
    # Only `neurofed server` has written the file. A folder of `neurofed run` has neither it nor a pin.
    for copy in ("unlisted-old", "unlisted-new"):
        ignored = shutil.ignore_patterns(IN_USE_FILE, "pinned-*")
        shutil.copytree(federation.runs, federation.folder / copy, ignore=ignored)

    chosen = list_deployed("runs", old)
    expected = {"yard": ("continual", 2, False), "door": ("door-1", 2, False), "gate": ("gate-1", 1, True)}
    assert {name: model[:3] for name, model in chosen.items()} == expected
    assert list_deployed("runs", None) == chosen
    assert list_deployed("unlisted-new", None) == list_deployed("unlisted-old", old) != chosen
