"""The simulator compared with a loop written by hand, pfl and Flower's Ray engine, and the bits of all their results.

Times are CPU time: the median of rounds that alternate, on one thread. Every row trains the same layers on the same
data: the loop and pfl in snnTorch, the others on our kernels. A study's time is wall time, so it needs an idle machine.
`make .venv/interop` installs pfl, and the extra `simulation` Ray. If one is not installed, the benchmark says so,
and its target counts as missed. The loop written by hand computes no metrics and writes no checkpoint. The simulator
always does both.
"""

from __future__ import annotations

import importlib.util
import itertools
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from support.flower_engines import start_flower
from support.places import PEERS
from support.results import finish, make_parser, must

from benchmarks.simulate import peers, workload
from benchmarks.simulate.hand import HandLoop
from benchmarks.simulate.study import measure_study
from neurofed.options import spec
from neurofed.simulation import run as simulation
from neurofed.storage.run_folder import EVENTS_FILE, STATE_FOLDER
from server.aggregation import rule
from server.aggregation.base import Update

CHIP = spec.DEFAULT_CHIP
_Results = tuple[list[dict[str, Any]], list[dict[str, Any]]]
"""The rows of a part, and its targets."""
_PATIENCE_S = 500.0
_MIB = 1 << 20
_SAME = {"preset": "tiny", "workers": 2, "seed": 5, "num-server-rounds": 2}
_SAME_OPTIONS = ("--preset", "tiny", "--workers", "2", "--seed", "5", "--rounds", "2", "--json")


def simulator_rounds_s(folder: Path, net: str, clients: int, rounds: int, *, tracing: bool) -> list[float]:
    """CPU time of the simulator's rounds except the first, in this process.

    Args:
        folder: a folder that does not exist yet.
        net: name of the network.
        clients: number of clients. All of them train in each round.
        rounds: number of rounds.
        tracing: whether to count operations and write the chip's cost.
    """
    run_spec = spec.default_spec()
    run_spec.workload, run_spec.preset, run_spec.workers, run_spec.rounds, run_spec.trace = (
        workload.NAME,
        net,
        clients,
        rounds,
        tracing,
    )
    plan = simulation.SimulationOptions(clients, [CHIP])
    run = simulation.begin(folder, run_spec, plan)
    stamps: list[float] = []

    def stamp(event: Any) -> None:
        if event.WhichOneof("payload") == "checkpoint_written":
            stamps.append(time.process_time())

    run.log.subscribe(stamp)
    simulation.train(run, plan)
    if run.snapshot.exit_code:
        raise RuntimeError(run.snapshot.reason)
    return [after - before for before, after in itertools.pairwise(stamps)]


def hand_rounds_s(net: str, clients: int, rounds: int) -> list[float]:
    """CPU time of the rounds of the loop written by hand, except the first."""
    loop, times = HandLoop(net), []
    for _ in range(rounds):
        began_s = time.process_time()
        loop.round(range(clients))
        times.append(time.process_time() - began_s)
    return times[1:]


def compare(folder: Path, net: str, clients: int, rounds: int, repeats: int) -> list[dict[str, Any]]:
    """A row for each way to train the same, with its time relative to the loop written by hand. The ways alternate."""
    has_pfl = _installed("pfl")
    times: dict[str, list[float]] = {}
    for repeat in range(repeats):
        one = folder / f"{net}-{repeat}"
        times.setdefault("hand-written loop", []).extend(hand_rounds_s(net, clients, rounds))
        for name, tracing in (("simulator, metrics", False), ("simulator, metrics and bill", True)):
            times.setdefault(name, []).extend(simulator_rounds_s(one / name, net, clients, rounds, tracing=tracing))
        for name, counted in (("pfl, no metrics", False), ("pfl, metrics", True)) if has_pfl else ():
            found = peers.pfl_rounds_s(net, clients, clients, rounds - 1, with_metrics=counted)
            times.setdefault(name, []).extend(found)
    limit_s = statistics.median(times["hand-written loop"])
    return [
        {
            "row": f"{net} net, {clients} clients a round",
            "way": name,
            "round_cpu_s": (median_s := statistics.median(found)),
            "ratio_to_hand": median_s / limit_s,
            "rounds": len(found),
        }
        for name, found in times.items()
    ]


def ray_row(folder: Path, clients: int, rounds: int) -> dict[str, Any]:
    """Flower's Ray engine and the simulator on the small network."""
    ours = statistics.median(simulator_rounds_s(folder / "ours", "small", clients, rounds + 2, tracing=False))
    row = {"row": f"small net, {clients} clients a round", "way": "Flower's Ray engine, same apps", "ours_cpu_s": ours}
    if not _installed("ray"):
        return {**row, "round_cpu_s": None, "times_ours": None, "why": "ray is not installed"}
    theirs = statistics.median(peers.ray_rounds_s(folder, "small", clients, rounds))
    return {**row, "round_cpu_s": theirs, "times_ours": theirs / ours}


def memory_row(folder: Path, clients: int, per_round: int, rounds: int) -> dict[str, Any]:
    """Resident memory of `neurofed simulate` by round. Its clients keep the part of their updates that was not sent."""
    workload.install(folder / "package")
    path = os.pathsep.join(filter(None, (str(folder / "package"), os.environ.get("PYTHONPATH"))))
    command = [
        *(
            sys.executable,
            "-m",
            "neurofed",
            "simulate",
            "--workload",
            workload.NAME,
            "--codec",
            "top-k",
            "--run-id",
            "m",
        ),
        *("--clients", str(clients), "--per-round", str(per_round), "--rounds", str(rounds), "--no-trace"),
        *("--processes", "1", "--out", str(folder), "--json"),
    ]
    events, samples = folder / "m" / EVENTS_FILE, list[int]()
    with (folder / "simulate.log").open("wb") as log:
        process = subprocess.Popen(command, env={**os.environ, "PYTHONPATH": path}, stdout=log, stderr=log)
        while process.poll() is None:
            if peers.rounds_done(events) > len(samples):
                samples.append(peers.tree_rss_bytes(process.pid))
            time.sleep(0.2)
    if process.returncode:
        raise RuntimeError((folder / "simulate.log").read_text()[-500:])
    samples = [sample for sample in samples if sample]
    quarter = max(1, len(samples) // 4)
    states = sum(1 for _ in (folder / "m" / STATE_FOLDER).glob("worker-*"))
    return {
        "row": f"{clients} clients with state, {rounds} rounds of {per_round}",
        "way": "neurofed simulate, one process",
        "peak_rss_mib": max(samples) / _MIB,
        "growth": statistics.median(samples[-quarter:]) / statistics.median(samples[quarter : 2 * quarter]),
        "clients_with_state": states,
    }


def same_bits_row(folder: Path) -> dict[str, Any]:
    """The last global model with one seed and two workers, on each engine."""
    digests: dict[str, str | None] = {}
    for name, more in (("run", ("--http", "off")), ("simulate", ("--processes", "2"))):
        command = [sys.executable, "-m", "neurofed", name, *_SAME_OPTIONS, *more, "--out", str(folder / name)]
        done = subprocess.run(command, capture_output=True, text=True, check=True)
        digests[name] = json.loads(done.stdout)["final"]["model_sha256"]
    with start_flower(_new_folder(folder / "stock"), 2, _PATIENCE_S) as deployment:
        deployment.submit(" ".join(f"{key}={json.dumps(value)}" for key, value in _SAME.items()))
        digests["stock deployment"] = deployment.report()["final"]["model_sha256"]
    digests["Ray simulation"] = None
    if _installed("ray"):
        digests["Ray simulation"] = peers.ray_digest(_new_folder(folder / "ray"), _SAME)
    return {"row": "one seed, two workers", **{name: (digest or "absent")[:16] for name, digest in digests.items()}}


def tree_row() -> dict[str, Any]:
    """Compare two aggregators of five workers each below a third one with one aggregator of all ten workers."""
    import numpy as np

    from server.aggregation.tree import PARTIAL

    rng = np.random.default_rng(0)
    base = {"w": rng.standard_normal(100_000).astype(np.float32)}
    updates = [
        Update({"w": base["w"] + rng.standard_normal(100_000).astype(np.float32)}, int(rng.integers(1, 10**5)))
        for _ in range(10)
    ]

    def result(name_or_rule: Any, given: Sequence[Update]) -> Any:
        chosen = rule(name_or_rule) if isinstance(name_or_rule, str) else name_or_rule
        state = chosen.init(base, len(given))
        for update in given:
            state = chosen.add(state, update)
        return chosen.finish(state)

    flat = result("fedavg", updates)["w"]
    halves = [updates[:5], updates[5:]]
    sums = [Update(result(PARTIAL, half), sum(update.examples for update in half)) for half in halves]
    tree = result("tree", sums)["w"]
    sent = sum(array.nbytes for array in sums[0].model.values())
    return {
        "row": "two-level tree of 2 x 5",
        "differing_bits": int(np.count_nonzero(flat.view(np.uint32) != tree.view(np.uint32))),
        "bytes_up_per_aggregator": sent,
        "bytes_up_of_its_workers": 5 * base["w"].nbytes,
    }


def _new_folder(folder: Path) -> Path:
    folder.mkdir(parents=True)
    return folder


def _ratio(rows: Sequence[dict[str, Any]], way: str, to: str) -> float | None:
    found = {row["way"]: row["round_cpu_s"] for row in rows}
    return found[way] / found[to] if way in found and to in found else None


def _measure_rounds(folder: Path, *, quick: bool) -> _Results:
    small = compare(folder, "small", 50, 3 if quick else 11, 1 if quick else 3)
    large = compare(folder, "large", 2 if quick else 10, 3 if quick else 6, 1 if quick else 3)
    metrics = "simulator, metrics"
    return [*small, *large], [
        must("large net, ratio to hand-written loop", _ratio(large, metrics, "hand-written loop"), "<=", 1.10),
        must("small net, ratio to hand-written loop", _ratio(small, metrics, "hand-written loop"), "<=", 1.15),
        must("large net, pfl with metrics over ours", _ratio(large, "pfl, metrics", metrics), ">=", 1.0),
        must("small net, pfl with metrics over ours", _ratio(small, "pfl, metrics", metrics), ">=", 1.0),
    ]


def _measure_engines(folder: Path, *, quick: bool) -> _Results:
    memory = memory_row(_new_folder(folder / "memory"), *((40, 4, 6) if quick else (1000, 50, 200)))
    tree = tree_row()
    musts = [
        must("peak RSS, MiB", memory["peak_rss_mib"], "<=", 3072.0),
        must("RSS of the last quarter over the second", memory["growth"], "<=", 1.1),
        must("two-level tree, differing values", float(tree["differing_bits"]), "==", 0.0),
    ]
    if quick:
        return [memory, tree], musts
    on_ray, bits = ray_row(_new_folder(folder / "ray-time"), 10, 6), same_bits_row(_new_folder(folder / "bits"))
    different = len({value for key, value in bits.items() if key != "row"})
    musts.append(must("different global models of four engines", float(different), "==", 1.0))
    return [on_ray, bits, memory, tree], musts


def _measure_study(folder: Path, *, quick: bool) -> _Results:
    row = measure_study(folder, 1 if quick else 10)
    return [row], [
        must("a study's wall time over that of its runs one by one", row["over_singles"], "<=", 0.6),
        must("a study's models that differ from those of the single runs", float(row["other_models"]), "==", 0.0),
    ]


_PARTS = {"rounds": _measure_rounds, "engines": _measure_engines, "study": _measure_study}


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--only", nargs="+", choices=_PARTS, default=list(_PARTS), help="measure only these parts")
    options = parser.parse_args()
    os.environ.setdefault("OMP_NUM_THREADS", "1")
    sys.path.append(str(PEERS))
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        workload.install(folder / "package")
        sys.path.insert(0, str(folder / "package"))
        results = [_PARTS[part](folder, quick=options.quick) for part in options.only]
    rows = [row for of_part, _ in results for row in of_part]
    musts = [target for _, of_part in results for target in of_part]
    packages = [name for name in ("pfl", "ray", "snntorch") if _installed(name)]
    finish("simulate", options, (0, 5), rows, musts, packages)


def _installed(package: str) -> bool:
    return importlib.util.find_spec(package) is not None


if __name__ == "__main__":
    main()
