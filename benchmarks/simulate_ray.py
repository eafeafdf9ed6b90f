"""`simulate --ray` on two Ray nodes, compared with two local processes and with Flower's engine on the same cluster.

Each node has one core and its own home folder, and both run on this machine. Each engine is started as its users start
it. A round's CPU time is that of all processes, on Ray also of the cluster's own. Engines take turns of a few rounds,
while the other one's run is suspended, and each row has the medians of its turns. Flower's engine needs the cluster's
cores too, so its whole runs alternate with those on Ray.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from support.offline_ray import ADDRESS, RayCluster, start_cluster
from support.results import finish, must, parse_arguments

from benchmarks.simulate import workload
from benchmarks.simulate.peers import tree_cpu_s, tree_rss_bytes
from neurofed.storage.run_folder import CHECKPOINTS_FOLDER, REPORT_FILE

LOCAL, RAY, FLOWER = "two processes", "Ray", "Flower's engine on Ray"
_ROOT = Path(__file__).resolve().parents[1]
_POLL_S = 0.01
_MIB = 1 << 20


class Study(NamedTuple):
    """What the engines train. Those of a group take turns. A turn has one more round than it times."""

    name: str
    workload: str
    preset: str
    clients: int
    per_round: int
    warm_up: int
    turns: int
    turn_rounds: int
    groups: Sequence[Sequence[str]]

    @property
    def rounds(self) -> int:
        """With spare ones, so that no run ends within a turn."""
        return self.warm_up + self.turns * (self.turn_rounds + 1) + 2


DEMO = Study("the tiny demo, 4 clients", "video-classification", "tiny", 4, 4, 10, 15, 5, [(LOCAL, RAY)])
TINY = Study(
    "50 of 1,000 tiny clients", workload.NAME, "small", 1000, 50, 2, 2, 2, [(LOCAL, RAY), (FLOWER,), (RAY,), (FLOWER,)]
)
MANY = TINY._replace(name="50 of 10,000 tiny clients", clients=10_000, groups=[(RAY,)])


class Reading(NamedTuple):
    """The clocks when a round's checkpoint has appeared."""

    round_number: int
    wall_s: float
    driver_cpu_s: float
    cluster_cpu_s: float
    driver_bytes: int


def build_command(study: Study, engine: str) -> list[str]:
    """The command that trains a study into the folder `runs`."""
    if engine == FLOWER:
        config = {"workload": study.workload, "preset": study.preset, "workers": study.clients}
        config |= {"num-server-rounds": study.rounds, "selection": "uniform"}
        config["selection-settings"] = json.dumps({"fraction": repr(study.per_round / study.clients)})
        program = [sys.executable, "-m", "support.flower_ray", str(study.clients), json.dumps(config)]
        return ["env", "NEUROFED_RUNS=runs", f"RAY_ADDRESS={ADDRESS}", *program]
    options = f"--workload {study.workload} --preset {study.preset} --clients {study.clients} --rounds {study.rounds}"
    options += f" --per-round {study.per_round} " + (f"--ray {ADDRESS}" if engine == RAY else "--processes 2")
    return [sys.executable, "-m", "neurofed", "simulate", *options.split()]


class Training:
    """A run in its own process group, which is suspended between its turns."""

    def __init__(self, study: Study, engine: str, cluster: RayCluster) -> None:
        self._study, self._engine, self._cluster = study, engine, cluster
        self._folder = Path(tempfile.mkdtemp(dir=cluster.folder / "driver"))
        command = cluster.enter(build_command(study, engine), self._folder)
        with (self._folder / "log").open("wb") as log:
            self._driver = subprocess.Popen(command, env=cluster.environment, stdout=log, stderr=log, process_group=0)
        self._round_number = self._await_round(study.warm_up).round_number
        os.killpg(self._driver.pid, signal.SIGSTOP)

    def take_turn(self) -> dict[str, float]:
        """The times of a round."""
        os.killpg(self._driver.pid, signal.SIGCONT)
        first = self._await_round(self._round_number + 1)
        last = self._await_round(first.round_number + self._study.turn_rounds)
        os.killpg(self._driver.pid, signal.SIGSTOP)
        self._round_number = last.round_number
        rounds = last.round_number - first.round_number
        driver_s = (last.driver_cpu_s - first.driver_cpu_s) / rounds
        times = {"round_wall_s": (last.wall_s - first.wall_s) / rounds, "round_cpu_s": driver_s}
        if self._engine != LOCAL:  # there, the cluster is idle, and the driver's tree has the two processes
            times["round_cpu_s"] += (last.cluster_cpu_s - first.cluster_cpu_s) / rounds
            times |= {"driver_cpu_s": driver_s, "driver_mib": last.driver_bytes / _MIB}
        return {**times, "client_cpu_ms": 1000 * times["round_cpu_s"] / self._study.per_round}

    def finish(self) -> str:
        """Let the run end, and return the digest of its model."""
        os.killpg(self._driver.pid, signal.SIGCONT)
        self._driver.wait()
        (report,) = self._folder.glob(f"runs/*/{REPORT_FILE}")
        return str(json.loads(report.read_text())["final"]["model_sha256"][:16])

    def kill(self) -> None:
        """After an error. The cluster would wait for a suspended process."""
        if self._driver.poll() is None:
            os.killpg(self._driver.pid, signal.SIGKILL)
            self._driver.wait()

    def _await_round(self, number: int) -> Reading:
        driver = self._driver
        while driver.poll() is None:
            paths = self._folder.glob(f"runs/*/{CHECKPOINTS_FOLDER}/round-*")
            if (newest := max((int(path.stem.removeprefix("round-")) for path in paths), default=0)) >= number:
                clocks = time.monotonic(), tree_cpu_s(driver.pid), tree_cpu_s(self._cluster.pid)
                return Reading(newest, *clocks, tree_rss_bytes(driver.pid))
            time.sleep(_POLL_S)
        raise RuntimeError((self._folder / "log").read_text()[-2000:])


def compare(study: Study, cluster: RayCluster) -> dict[str, dict[str, Any]]:
    """The row of each engine."""
    turns: dict[str, list[dict[str, float]]] = {}
    models: dict[str, Any] = {}
    for group in study.groups:
        with contextlib.ExitStack() as stack:
            trainings = {}
            for engine in group:
                trainings[engine] = Training(study, engine, cluster)
                stack.callback(trainings[engine].kill)
            for engine in list(group) * study.turns:
                turns.setdefault(engine, []).append(trainings[engine].take_turn())
            models |= {engine: training.finish() for engine, training in trainings.items()}
    rows = {}
    for engine, found in turns.items():
        medians = {key: statistics.median(turn[key] for turn in found) for key in found[0]}
        rows[engine] = {"study": study.name, "engine": engine, **medians, "turns": len(found), "model": models[engine]}
    return rows


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    short = [DEMO._replace(turns=1), TINY._replace(clients=100, turns=1, groups=TINY.groups[:2])]
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        workload.install(folder / "package")
        paths = os.pathsep.join(map(str, (folder / "package", _ROOT, _ROOT / "tests")))
        # With Ray's own niceness, other jobs of this machine would slow only the actors
        with start_cluster(folder, {"PYTHONPATH": paths, "RAY_worker_niceness": "0"}) as cluster:
            demo, tiny = (compare(study, cluster) for study in (short if options.quick else (DEMO, TINY)))
            many = {} if options.quick else compare(MANY, cluster)
    musts = [
        target
        for key, clock in (("round_cpu_s", "CPU time"), ("round_wall_s", "wall time"))
        for target in (
            must(f"demo: {clock} of a round on Ray, over two processes", demo[RAY][key] / demo[LOCAL][key], "<=", 1.15),
            must(
                f"tiny clients: speed over Flower's engine, in {clock}", tiny[FLOWER][key] / tiny[RAY][key], ">=", 2.0
            ),
        )
    ]
    finish("simulate_ray", options, (0,), [*demo.values(), *tiny.values(), *many.values()], musts, ["ray"])


if __name__ == "__main__":
    main()
