"""Workers behind a relay predict with the deployed model, and take part only with the run's code."""

import json
import os
import urllib.error
import urllib.request

import pytest
from support.folders import write_folder, write_image
from support.hues import PACKAGE, install

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
RUN = ("--workload", "hues", "--data", "camera", "--strategy", "tree", "--workers", "1")
WRONG = ("--set", "workload.starts_wrong=true", "--set", "workload.learns_wrong=true")


class Tree:
    """An aggregator, and a relay that expects two workers."""

    def __init__(self, federation):
        self.federation, file = federation, federation.folder / "relay"
        federation.start_server()
        options = ("--name", "hall", "--workers", "2", "--min-workers", "1", "--address-file", str(file))
        self.relay = federation.start("relay", federation.address, *options)
        federation.wait_until(file.exists, "the relay")
        self.address = file.read_text()

    def join(self, name, folder, *options):
        own = ("--name", name, "--state-dir", name, "--data", f"camera={folder}", *options)
        worker = self.federation.start("worker", "join", self.address, *own)
        self.federation.wait_for_join(worker)
        return worker

    def ask(self, worker):
        """The model that answers; None if the worker has none."""
        url = self.federation.log_of(worker).partition("predictions at ")[2].split()[0]
        picture = self.federation.folder / "images/test/left/0.png"
        try:
            with urllib.request.urlopen(url, picture.read_bytes()) as response:
                return "{run}@{round}".format(**json.load(response)["model"])
        except urllib.error.HTTPError as error:
            with error:
                if error.code != 503:
                    raise
                return None

    def wait_for(self, worker, model):
        self.federation.wait_until(lambda: self.ask(worker) == model, f"the model {model}")

    def do(self, *arguments):
        done = self.federation.command(*arguments, "--address", self.federation.address)
        assert done.returncode == 0, done.stderr
        return done.stdout


def test_a_worse_model_and_other_code_stay_out_behind_a_relay(federation, monkeypatch):
    folder = federation.folder
    write_folder(folder / "images", write_image, 12, 16)
    (folder / "empty").mkdir()
    monkeypatch.setenv("PYTHONPATH", install(folder / "site", PACKAGE), prepend=os.pathsep)
    tree = Tree(federation)
    board = tree.join("board", "images", "--serve", "0")
    with monkeypatch.context() as patch:
        patch.setenv("PYTHONPATH", install(folder / "edited", f"{PACKAGE}GAIN = 2\n"), prepend=os.pathsep)
        tree.join("stale", "images")

    tree.do("submit", *RUN, "--run-id", "good")
    report = federation.report("good")
    assert (report["state"], report["final"]["accuracy"]) == ("completed", 1)
    assert [event.round_aggregated.examples for event in federation.events("good", "round_aggregated")] == [12, 12]
    assert "the relay hall has workers with other code" in str(federation.events("good", "run_noted"))
    assert "stale has old or other code" in federation.log_of(tree.relay)
    good = tree.do("use").split()[1]
    tree.wait_for(board, good)

    federation.hold_at("worse", "replacement_checked", 2)  # the first one is against its own round 0
    tree.do("submit", *RUN, *WRONG, "--run-id", "worse")
    checked = federation.wait_for("worse", "replacement_checked", 2).replacement_checked
    assert (checked.replaces, checked.before, checked.after, checked.examples) == (False, 1, 0, 16)
    assert tree.ask(board) == good
    federation.release()
    assert federation.report("worse")["state"] == "completed"

    late = tree.join("late", "empty", "--serve", "0")
    tree.wait_for(late, good)
    assert tree.ask(board) == good
    tree.do("use", "worse@1")
    for worker in (board, late):
        tree.wait_for(worker, "worse@1")
