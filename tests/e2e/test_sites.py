"""Stored models are scored at every site, and fetched, over real connections."""

import csv
import json
import os
import signal
import subprocess
import sys
import urllib.request
from functools import partial

import numpy as np
import pytest
from support.folders import CLASSES, exchange_classes, write_image
from support.gesture_sites import GESTURE_RUN, check_gesture_sites, write_gesture_sites
from support.hues import PACKAGE, install

import neurofed
from neurofed.errors import AccessError, RunNotFoundError

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
RUN = ("--workload", "hues", "--data", "camera")
SHIFTED = ("--set", "workload.shift=1.2", "--set", "workload.lr=1e-9")
OPERATOR = ("--tls-dir", "pki/operator")


def write_person(folder, person, count=12):
    """All images of one person, so a run holds no group out."""
    rng = np.random.default_rng(person)
    for index in range(count):
        place = folder / CLASSES[index % 2] / f"person{person:02}"
        place.mkdir(parents=True, exist_ok=True)
        write_image(place / str(index), CLASSES[index % 2], rng)


def read_files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file() and "_sites" not in path.parts}


class Sites:
    def __init__(self, federation, monkeypatch, *, tls=()):
        self.federation, self.folder, self.has_tls = federation, federation.folder, bool(tls)
        monkeypatch.setenv("PYTHONPATH", install(self.folder / "site", PACKAGE), prepend=os.pathsep)
        if tls:
            self.run("provision", "init", "pki", *(part for name in tls for part in ("--worker", name)))
        federation.start_server("--out", "runs", *(("--tls-dir", "pki/server") if tls else ("--http", "0")))
        federation.address, _, self.page = federation.address.strip().partition("\n")

    def run(self, *arguments):
        done = self.federation.command(*arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def ask(self, *arguments):
        return self.run(*arguments, "--address", self.federation.address, *(OPERATOR if self.has_tls else ()))

    def join(self, name, *options, address=""):
        own = ("--name", name, "--state-dir", f"state/{name}", "--data", f"camera={name}", *options)
        tls = ("--tls-dir", f"pki/worker-{name}") if self.has_tls else ()
        worker = self.federation.start("worker", "join", address or self.federation.address, *own, *tls)
        self.federation.wait_for_join(worker)
        return worker

    def train(self, run_id, *options):
        self.ask("submit", *RUN, *options, "--run-id", run_id)
        report = self.federation.report(run_id)
        assert report["state"] == "completed", report["reason"]
        return report

    def score(self, *options):
        summary = json.loads(self.ask("evaluate", "--data", "camera", *options, "--json"))
        return {site["site"]: site["scores"] for site in summary["sites"]}, summary

    def connect(self, role="operator"):
        return neurofed.connect(self.federation.address, tls_dir=self.folder / "pki" / role if self.has_tls else None)

    def await_workers(self, count):
        with self.connect() as client:
            self.federation.wait_until(lambda: sum(bool(one.data) for one in client.workers()) == count, "the offers")


def test_each_site_has_a_row_and_a_wrong_one_is_named(federation, monkeypatch):
    names = ("a", "b", "wrong", "new", "budget")
    sites, folder = Sites(federation, monkeypatch, tls=names), federation.folder
    for person, name in enumerate(names, 1):
        for other in range(20, 30) if name == "new" else [person]:
            write_person(folder / name, other, 4 if name == "new" else 12)
    exchange_classes(folder / "wrong")
    workers = {name: sites.join(name) for name in names[:3]}
    report = sites.train("good", "--workers", "3")
    (warning,) = (one["text"] for one in report["warnings"] if one["kind"] == "exchanged-classes")
    assert warning.startswith("At wrong, the classes 'left' and 'right' seem exchanged")
    energy = report["operation_energy"]
    assert (energy["examples"], energy["multiply_adds"], energy["additions"]) == (36, 3 * 2, 0)
    sites.train("shifted", "--workers", "3", *SHIFTED)

    sites.join("new", "--data-tells", "counts")
    sites.join("budget", "--privacy-budget", "1")
    sites.await_workers(5)
    before = read_files(folder / "runs/good") | read_files(folder / "runs/shifted") | read_files(folder / "state")
    with sites.connect() as client:
        deployed = client.models_in_use()
        rows, summary = sites.score("--run", "good", "--run", "shifted")
        assert client.models_in_use() == deployed
    assert (
        read_files(folder / "runs/good") | read_files(folder / "runs/shifted") | read_files(folder / "state") == before
    )
    assert [(rows[name][0]["is_agreement"], rows[name][0]["score"]) for name in names[:4]] == [
        (True, 1), (True, 1), (True, 0), (False, 1)
    ]  # fmt: skip
    assert [name for name in names if rows[name][0]["exchanged"]] == ["wrong"]
    assert "privacy budget" in rows["budget"][0]["cause"]
    for run, score, total in zip(("good", "shifted"), rows["new"], summary["total"], strict=True):
        local = json.loads(sites.ask("evaluate", "new", "--run", run, "--json"))
        expected = local["examples"], local["accuracy"], local["accuracy_interval"]
        assert (score["examples"], score["score"], score["interval"]) == expected
        assert (total["examples"], total["score"], total["interval"]) == expected
    assert rows["new"][1]["score"] == 0.5
    assert (rows["new"][1]["verdict"], rows["new"][1]["weakest"][0]["name"]) == ("not-better", "left")
    assert rows["a"][1]["score"] < 1
    assert not rows["a"][1]["weakest"], "its owner has not allowed counts"

    list_file = folder / "state/wrong/_sites/wrong-labels-camera-good.csv"
    listed = {row["example"] for row in csv.DictReader(list_file.read_text().splitlines())}
    assert listed == {str(path) for path in (folder / "wrong").rglob("*.png")}
    assert "wrong-labels-camera-good.csv lists the examples" in federation.log_of(workers["wrong"])
    assert "person0" not in json.dumps(summary)

    exchange_classes(folder / "wrong")
    write_person(folder / "a", 11)
    write_person(folder / "new", 12, 1)
    workers["b"].send_signal(signal.SIGSTOP)
    rows, summary = sites.score("--run", "good", "--timeout-s", "4")
    workers["b"].kill()
    assert (rows["wrong"][0]["score"], summary["warnings"], list_file.exists()) == (1, [], False)
    assert (rows["a"][0]["is_agreement"], rows["a"][0]["examples"]) == (False, 12), "only the new person"
    assert (rows["new"][0]["holds_back"], rows["new"][0]["examples"]) == (True, 40), "one label would show"
    assert rows["b"][0]["cause"] == "it has not answered within 4 s"
    table = sites.ask("evaluate", "--data", "camera", "--run", "good")
    lines = {line.split()[0]: " ".join(line.split()[1:]) for line in table.splitlines()}
    assert lines["b"] == "no score: it is not connected"
    assert lines["wrong"].startswith("12 agreement 100.0 %")
    assert lines["new"].startswith("40 accuracy 100.0 % 72.2 to 100.0 %")

    sites.ask("export", "good", "--model", "remote.safetensors")
    sites.run("export", "good", "--model", "local.safetensors")
    assert (folder / "remote.safetensors").read_bytes() == (folder / "local.safetensors").read_bytes()
    viewer = ("--address", federation.address, "--tls-dir", "pki/viewer")
    assert sites.run("report", "good", "--json", *viewer) == sites.run("report", "good", "--json")
    assert sites.run("report", "good", *viewer) == "good.html\n"
    assert "seem exchanged" in (folder / "good.html").read_text()
    compare = ("compare", "good", "shifted", "--json")
    assert sites.run(*compare, *viewer) == sites.run(*compare)
    with sites.connect("viewer") as client:
        for refused in (lambda: client.fetch_run("good", folder / "copies"), lambda: client.evaluate_sites("good")):
            with pytest.raises(AccessError, match="role operator"):
                refused()
    with sites.connect() as client:
        with pytest.raises(RunNotFoundError):
            client.fetch_run("none", folder / "copies")
        assert not any((folder / "copies").iterdir())
        assert neurofed.open_run(client.fetch_run("good", folder / "copies")).report["final"] == report["final"]


@pytest.mark.drill
@pytest.mark.timeout(3600)
def test_gestures_are_scored_at_the_sites_behind_a_relay(federation, monkeypatch):
    folder, names = federation.folder, [f"site-{number}" for number in range(6)]
    write_gesture_sites(folder / "clips", [folder / name for name in names])
    sites = Sites(federation, monkeypatch)
    federation.start("relay", federation.address, "--name", "hall", "--workers", "5", "--address-file", "relay")
    federation.wait_until((folder / "relay").exists, "the relay")

    def call(*arguments):
        command = [sys.executable, "-m", "neurofed", *arguments]
        return subprocess.check_output(command, cwd=folder, text=True)

    def join(name):
        sites.join(name, address=(folder / "relay").read_text())

    def train(run):
        sites.ask("submit", *GESTURE_RUN, "--data=camera", "--strategy=tree", "--workers=1", f"--run-id={run}")
        call("monitor", run, "--address", federation.address)

    for name in names[:5]:
        join(name)
    check_gesture_sites(
        ("hall/site-2", folder / "site-2"),
        "hall/site-5",
        train=train,
        score_sites=partial(call, "evaluate", "--data=camera", "--address", federation.address),
        join_sixth=partial(join, "site-5"),
        score_sixth_locally=partial(call, "evaluate", "site-5"),
    )


def test_the_sites_behind_a_relay_answer_while_a_run_trains(federation, monkeypatch):
    sites, folder = Sites(federation, monkeypatch), federation.folder
    federation.start("relay", federation.address, "--name", "hall", "--workers", "3", "--address-file", "relay")
    federation.wait_until((folder / "relay").exists, "the relay")
    relay = (folder / "relay").read_text()
    for person, name in enumerate(("a", "b", "wrong", "new"), 1):
        write_person(folder / name, person)
    exchange_classes(folder / "wrong")
    for name in ("a", "b", "wrong"):
        sites.join(name, address=relay)
    tree = ("--strategy", "tree", "--workers", "1")
    report = sites.train("good", *tree)
    assert any(one["text"].startswith("At hall/wrong, the classes 'left'") for one in report["warnings"])
    assert report["operation_energy"]["examples"] == 36

    sites.ask("submit", *RUN, *tree, "--rounds", "5000", "--run-id", "long")
    federation.wait_for("long", "round_aggregated")
    sites.join("new", address=relay)
    rows, _ = sites.score("--run", "good")
    found = {name: (one["is_agreement"], one["examples"], one["score"]) for name, (one,) in rows.items()}
    assert found == {
        "hall/a": (True, 12, 1), "hall/b": (True, 12, 1), "hall/wrong": (True, 12, 0), "hall/new": (False, 12, 1)
    }  # fmt: skip
    url = f"{sites.page.rstrip('/')}/api/runs/good/sites?data=camera&other="
    with urllib.request.urlopen(urllib.request.Request(url, b"", {"X-NeuroFed": "1"})) as response:
        assert json.load(response)["rows"][2] == ["hall/new", "12", "accuracy 100.0 %", "20.7 to 100.0 %", ""]
    federation.wait_for("long", "round_aggregated", len(federation.events("long", "round_aggregated")) + 1)
    assert not federation.events("long", "task_failed")
