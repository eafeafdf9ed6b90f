"""Real workers with TLS, each with one person. Five train, and one of them has exchanged two classes.

After the correction, a second run trains. Five more workers never train. Their first scores are timed against five
calls of `neurofed evaluate` on the same folders. Neither side has cached features. The CPU time of the sites includes
that of the command and of the aggregator. Workers are already running, but each local call starts Python.
"""

from __future__ import annotations

import json
import os
import resource
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from support.datasets import write_digits
from support.results import must

import neurofed
from benchmarks.pretrained.federation import read_usage
from benchmarks.real_video.clip_sets import GESTURES, unpack
from benchmarks.support.boards import CACHE_VARIABLES
from benchmarks.support.ledger import Ledger, Row

_SITES, _WRONG_SITE = 5, "site-2"
_MOST_CPU_RATIO = 1.2
_PATIENCE_S = 600.0
_GESTURE_RUN = ("--workload=videos", "--preset=fine-tuned", "--rounds=1")


def measure(ledger: Ledger, work: Path, quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the targets."""
    row = ledger.once({"data": "digits" if quick else GESTURES}, partial(_measure, work, quick))
    return [row], [
        must("the command names only the wrong site, with its two classes", row["command_names_site"], "==", 1),
        must("the run's summary names that site", row["summary_names_site"], "==", 1),
        must("sites that are named after the correction", row["named_after_correction"], "==", 0),
        must("figures that differ from those of a local evaluation", row["differing_figures"], "==", 0),
        must("CPU time of five sites over that of five local calls", row["cpu_ratio"], "<=", _MOST_CPU_RATIO),
    ]


def exchange_classes(first: Path, second: Path) -> None:
    """Give two folders each other's names."""
    spare = first.rename(first.with_name("spare"))
    second.rename(first)
    spare.rename(second)


class _Federation:
    """An aggregator and its workers in one folder. Each process has a cache of its own."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._folder, self._stack = folder, stack
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.call("provision", "init", "pki", *(f"--worker=site-{number}" for number in range(2 * _SITES)))
        self._start("aggregator", "server", "--listen=127.0.0.1:0", "--address-file=address", "--tls-dir=pki/server")
        _wait_until((folder / "address").exists)
        self.address = (folder / "address").read_text()
        self.client = stack.enter_context(neurofed.connect(self.address, tls_dir=folder / "pki/operator"))

    def join(self, names: Sequence[str], data: str) -> None:
        for name in names:
            own = (f"--name={name}", f"--state-dir=state/{name}", f"--data={data}={name}")
            self._start(name, "worker", "join", self.address, *own, f"--tls-dir=pki/worker-{name}")
        _wait_until(lambda: set(names) <= {worker.name for worker in self.client.workers() if worker.data})

    def call(self, *arguments: str) -> str:
        command, environment = [sys.executable, "-m", "neurofed", *arguments], self._create_environment("commands")
        return subprocess.run(
            command, cwd=self._folder, env=environment, stdout=subprocess.PIPE, text=True, check=True
        ).stdout

    def ask(self, *arguments: str) -> Any:
        return json.loads(self.call(*arguments, f"--address={self.address}", "--tls-dir=pki/operator", "--json"))

    def train(self, name: str, options: Sequence[str]) -> dict[str, Any]:
        self.ask("submit", "--data=trained", f"--workers={_SITES}", f"--run-id={name}", *options)
        for _ in self.client.watch(name):
            pass
        return self.client.report(name)

    def read_cpu_s(self, names: Sequence[str]) -> float:
        """That of some processes, and of all commands that have ended."""
        ended = resource.getrusage(resource.RUSAGE_CHILDREN)
        return ended.ru_utime + ended.ru_stime + sum(read_usage(self.processes[name].pid)[0] for name in names)

    def _start(self, name: str, *arguments: str) -> None:
        log = self._stack.enter_context((self._folder / f"{name}.log").open("wb"))
        command, environment = [sys.executable, "-m", "neurofed", *arguments], self._create_environment(name)
        process = subprocess.Popen(command, cwd=self._folder, env=environment, stdout=log, stderr=log)
        self.processes[name] = self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def _create_environment(self, name: str) -> dict[str, str]:
        (cache := self._folder / "caches" / name).mkdir(0o700, parents=True, exist_ok=True)
        return {**os.environ, **dict.fromkeys(CACHE_VARIABLES, str(cache)), "OMP_NUM_THREADS": "1"}


def _measure(work: Path, quick: bool) -> Row:
    shutil.rmtree(folder := work / "federation", ignore_errors=True)
    names = [f"site-{number}" for number in range(2 * _SITES)]
    trained, new = names[:_SITES], names[_SITES:]
    write_sites(work, [folder / name for name in names], quick)
    pair = sorted((folder / _WRONG_SITE).iterdir())[0:8:7]
    exchange_classes(*pair)
    options = ("--workload=image-classification", "--preset=tiny", "--rounds=20") if quick else _GESTURE_RUN
    with ExitStack() as stack:
        federation = _Federation(folder, stack)
        federation.join(trained, "trained")
        warnings = federation.train("first", options)["warnings"]
        named = list_named(federation.ask("evaluate", "--data=trained", "--run=first"))
        exchange_classes(*pair)
        federation.train("corrected", options)
        still_named = list_named(federation.ask("evaluate", "--data=trained", "--run=corrected"))

        federation.join(new, "new")
        began_s = federation.read_cpu_s(["aggregator", *new])
        at_sites = federation.ask("evaluate", "--data=new", "--run=first")
        sites_s = federation.read_cpu_s(["aggregator", *new]) - began_s
        began_s = federation.read_cpu_s([])
        local = [json.loads(federation.call("evaluate", name, "--run=first", "--json")) for name in new]
        local_s = federation.read_cpu_s([]) - began_s

        compared = federation.ask("evaluate", "--data=new", "--run=first", "--run=corrected")
        local += [local[0], json.loads(federation.call("evaluate", new[0], "--run=corrected", "--json"))]
    scores = [*(site["scores"][0] for site in at_sites["sites"]), *compared["sites"][0]["scores"]]
    ours = [(one["examples"], one["score"], one["interval"]) for one in scores]
    theirs = [(one["examples"], one["accuracy"], one["accuracy_interval"]) for one in local]
    return {
        "command_names_site": int(named == {_WRONG_SITE: [path.name for path in pair]}),
        "summary_names_site": int(any(f"At {_WRONG_SITE}," in warning["text"] for warning in warnings)),
        "named_after_correction": len(still_named) + len(list_named(compared)),
        "first_accuracy": compared["total"][0]["score"],
        "corrected_accuracy": compared["total"][1]["score"],
        "differing_figures": sum(a != b for a, b in zip(ours, theirs, strict=True)),
        "sites_cpu_s": sites_s,
        "local_cpu_s": local_s,
        "cpu_ratio": sites_s / local_s,
    }


def write_sites(work: Path, sites: Sequence[Path], quick: bool) -> None:
    """The people who train come first."""
    if quick:
        files = sorted((write_digits(work / "digits") / "train").rglob("*.png"))
        places = [sites[number % len(sites)] / file.parent.name / file.name for number, file in enumerate(files)]
    else:
        source = unpack(GESTURES, work)
        files = [file for part in ("train", "test") for file in sorted((source / part).rglob("*.mp4"))]
        people = sorted({(file.parts[-4] == "test", file.parent.name) for file in files})
        by_person = {person: site for (_, person), site in zip(people, sites, strict=True)}
        places = [by_person[file.parent.name].joinpath(*file.parts[-3:]) for file in files]
    for file, place in zip(files, places, strict=True):
        place.parent.mkdir(parents=True, exist_ok=True)
        place.symlink_to(file)


def list_named(summary: dict[str, Any]) -> dict[str, list[str]]:
    """The two classes of each site that the output of `evaluate --data` names for an exchange."""
    pairs = {site["site"]: site["scores"][-1]["exchanged"] for site in summary["sites"]}
    return {site: pair for site, pair in pairs.items() if pair is not None}


def _wait_until(holds: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + _PATIENCE_S
    while not holds():
        if time.monotonic() > deadline_s:
            raise TimeoutError("a process has not started: see its log")
        time.sleep(0.5)
