"""`simulate --ray` on two Ray nodes, compared with two local processes and with Flower's engine on the same cluster.

Each node has one core and its own home folder, and both run on this machine. Each engine is started as its users start
it. A round's CPU time is that of all processes, on Ray also of the cluster's own. The first rounds do not count. The
engines alternate, and each row has the medians.
"""

from __future__ import annotations

import json
import os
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
    """What the engines train. The rounds after `warm_up` are timed, except the last one."""

    name: str
    workload: str
    preset: str
    clients: int
    per_round: int
    warm_up: int
    rounds: int
    engines: Sequence[str]


DEMO = Study("the tiny demo, 4 clients", "video-classification", "tiny", 4, 4, 10, 51, (LOCAL, RAY))
TINY = Study("50 of 1,000 tiny clients", workload.NAME, "small", 1000, 50, 4, 15, (LOCAL, RAY, FLOWER))
MANY = Study("50 of 10,000 tiny clients", workload.NAME, "small", 10_000, 50, 4, 15, (RAY,))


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


def await_round(number: int, folder: Path, driver: subprocess.Popen[bytes], cluster: RayCluster) -> Reading:
    """Wait for the checkpoint of this round or a later one. Raises `RuntimeError` if the driver ends before."""
    while driver.poll() is None:
        paths = folder.glob(f"runs/*/{CHECKPOINTS_FOLDER}/round-*")
        if (newest := max((int(path.stem.removeprefix("round-")) for path in paths), default=0)) >= number:
            clocks = time.monotonic(), tree_cpu_s(driver.pid), tree_cpu_s(cluster.pid)
            return Reading(newest, *clocks, tree_rss_bytes(driver.pid))
        time.sleep(_POLL_S)
    raise RuntimeError((folder / "log").read_text()[-2000:])


def measure(study: Study, engine: str, cluster: RayCluster) -> dict[str, Any]:
    """The times of a round in one run, and the digest of the run's model."""
    folder = Path(tempfile.mkdtemp(dir=cluster.folder / "driver"))
    command = cluster.enter(build_command(study, engine), folder)
    with (
        (folder / "log").open("wb") as log,
        subprocess.Popen(command, env=cluster.environment, stdout=log, stderr=log) as driver,
    ):
        first, last = (await_round(number, folder, driver, cluster) for number in (study.warm_up, study.rounds - 1))
    (report,) = folder.glob(f"runs/*/{REPORT_FILE}")
    rounds = last.round_number - first.round_number
    driver_s = (last.driver_cpu_s - first.driver_cpu_s) / rounds
    times = {"round_wall_s": (last.wall_s - first.wall_s) / rounds, "round_cpu_s": driver_s}
    if engine != LOCAL:  # there, the cluster is idle, and the driver's tree has the two processes
        times["round_cpu_s"] += (last.cluster_cpu_s - first.cluster_cpu_s) / rounds
        times |= {"driver_cpu_s": driver_s, "driver_mib": last.driver_bytes / _MIB}
    times["client_cpu_ms"] = 1000 * times["round_cpu_s"] / study.per_round
    return {**times, "model": json.loads(report.read_text())["final"]["model_sha256"][:16]}


def compare(study: Study, repeats: int, cluster: RayCluster) -> dict[str, dict[str, Any]]:
    """The row of each engine."""
    runs = [{engine: measure(study, engine, cluster) for engine in study.engines} for _ in range(repeats)]
    rows = {}
    for engine, last in runs[-1].items():
        medians = {key: statistics.median(run[engine][key] for run in runs) for key in last if key != "model"}
        rows[engine] = {"study": study.name, "engine": engine, **last, **medians, "runs": repeats}
    return rows


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    studies = [DEMO._replace(rounds=21), TINY._replace(clients=100, rounds=7)] if options.quick else [DEMO, TINY]
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        workload.install(folder / "package")
        paths = os.pathsep.join(map(str, (folder / "package", _ROOT, _ROOT / "tests")))
        # With Ray's own niceness, other jobs of this machine would slow only the actors
        with start_cluster(folder, {"PYTHONPATH": paths, "RAY_worker_niceness": "0"}) as cluster:
            demo, tiny = (compare(study, 1 if options.quick else 3, cluster) for study in studies)
            many = {} if options.quick else compare(MANY, 1, cluster)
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
