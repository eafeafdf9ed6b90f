"""A user's model keeps its answers after an edit of its package: on a worker, in a run and in a model file."""

import json
import os
import urllib.error
import urllib.request

import numpy as np
import pytest

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
PUMPS = """import numpy as np
import neurofed

def create_model(hidden=16):
    from torch import nn
    from neuro_engine.layers import Readout, SpikingLinear
    return nn.Sequential(SpikingLinear(4, hidden), Readout(hidden, 2))

def read(path):
    return 1.0 * np.loadtxt(path, delimiter=",", dtype="float32")

def load(folder):
    files = sorted(folder.glob("*.csv"))
    return np.stack([read(file) for file in files]), np.array([int("worn" in file.name) for file in files])

WORKLOAD = neurofed.define_workload(
    create_model, load=load, read=read, input_shape=(8, 4), classes=["calm", "worn"], name="pumps", rounds=2, lr=0.02
)
"""
# Another scale, another layer, and a setting that the first run has but this code lacks
EDITED = PUMPS.replace("1.0 *", "0.125 *").replace("hidden", "width")
EDITED = EDITED.replace("Readout(width", "SpikingLinear(width, width), Readout(width")


@pytest.fixture
def site(federation, monkeypatch):
    """The package `pumps`, as an editable installation leaves it, and a folder of its recordings."""
    site, rng = federation.folder / "site", np.random.default_rng(0)
    (info := site / "pumps-0.1.dist-info").mkdir(parents=True)
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: pumps\nVersion: 0.1\n")
    (info / "entry_points.txt").write_text("[neurofed.workloads]\npumps = pumps:WORKLOAD\n")
    (site / "pumps.py").write_text(PUMPS)
    monkeypatch.setenv("PYTHONPATH", str(site), prepend=os.pathsep)
    (folder := federation.folder / "recordings").mkdir()
    for k in range(40):
        np.savetxt(folder / f"{('calm', 'worn')[k % 2]}-{k}.csv", rng.random((8, 4)) + k % 2, delimiter=",")
    return site


class Machines:
    """An aggregator and a serving worker, each with its own copies of the code."""

    def __init__(self, federation, monkeypatch):
        self.federation, self.file = federation, federation.folder / "recordings/worn-1.csv"
        self.processes = [federation.start_server(listen=federation.address)]
        with monkeypatch.context() as patch:
            patch.setenv("XDG_STATE_HOME", str(federation.folder / "board"))
            options = ("--name", "board", "--data", "site=recordings", "--serve", "0")
            self.processes.append(worker := federation.start("worker", "join", federation.address, *options))
        federation.wait_until(lambda: "over gRPC at " in federation.log_of(worker), "the ports")
        words = federation.log_of(worker).partition("predictions at ")[2].split()
        self.url, self.grpc = words[0], words[5]

    def ask(self):
        try:
            with urllib.request.urlopen(f"{self.url}?top=2&ending=.csv", self.file.read_bytes()) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            with error:
                if error.code != 503:  # it has no model yet
                    raise
                return {"model": {}}

    def deploy(self, run_id):
        """The worker's scores, once it has the model of a run."""
        succeed(self.federation, "use", f"{run_id}@2", "--address", self.federation.address)
        self.federation.wait_until(lambda: self.ask()["model"] == {"run": run_id, "round": 2}, run_id)
        return self.ask()["classes"]

    def stop(self):
        for process in self.processes:
            process.kill()
            process.wait()


def succeed(federation, *arguments):
    done = federation.command(*arguments)
    assert done.returncode == 0, done.stderr
    return done


def test_a_worker_gives_its_first_answers_again_after_a_rollback(federation, site, monkeypatch):
    run = ("--workload", "pumps", "--data", "site")
    machines = Machines(federation, monkeypatch)
    federation.train(*run, "--set", "workload.hidden=24", run_id="first", workers=1)
    first = machines.deploy("first")
    succeed(federation, "export", "first", "--model", "first.safetensors")

    machines.stop()
    (site / "pumps.py").write_text(EDITED)
    machines = Machines(federation, monkeypatch)
    assert machines.ask()["classes"] == first
    federation.train(*run, run_id="second", workers=1)
    (checked,) = federation.events("second", "replacement_checked")
    assert checked.replacement_checked.obstacle == "another version of the package has trained that model"
    second = machines.deploy("second")
    assert second != first
    assert machines.deploy("first") == first
    assert machines.deploy("second") == second
    answers = succeed(federation, "predict", "recordings", "--worker", machines.grpc, "--json").stdout.splitlines()
    assert len(answers) == 40
    machines.stop()

    predict = ("predict", str(machines.file), "--json", "--top", "2")
    for model in (("--run", "first"), ("--model", "first.safetensors")):
        done = succeed(federation, *predict, *model)
        assert json.loads(done.stdout)["classes"] == first
        assert "runs with the saved copy of its code" in done.stderr
    monkeypatch.setenv("XDG_STATE_HOME", str(federation.folder / "another machine"))
    refused = federation.command(*predict, "--model", "first.safetensors")
    assert (refused.returncode, refused.stdout) == (10, "")
    assert "this machine has no copy of it: install that version" in refused.stderr
