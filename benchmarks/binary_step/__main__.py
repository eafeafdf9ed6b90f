"""Training with binary spikes beside version 0.8 and SpikingJelly, the whole demo, and a simulation of many clients.

All times are CPU times, and contestants take turns. Each version has its own process, with one thread, and makes a
worker's steps on changing batches. Each build of the kernels that the processor can run is measured. The other presets
are measured with the best build. SpikingJelly has the same weights, runs in FP32, and has its neurons compiled by
torch. The demo is a whole `neurofed run`, once with each version.

With --quick, this checkout takes the place of version 0.8, and everything is small.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

os.environ.setdefault("OMP_WAIT_POLICY", "passive")  # before torch loads, as in a worker

import torch
from support.results import Row, finish, must

from benchmarks.binary_step import many_clients
from benchmarks.binary_step.peers import measure_beside_peer
from benchmarks.binary_step.steps import RELEASE, Contestants
from benchmarks.support.ledger import Ledger, make_parser
from benchmarks.support.versions import ROOT, time_run, unpack_commit
from neuro_engine.kernels import build
from neuro_engine.threads import use_threads
from worker.memory import reuse_heap

_BUILD_NAMES = {"x86-64-v4": "AVX-512", "x86-64-v3": "AVX2", build.ARM: "NEON"}
_TURNS = {"demo": (30, 8), "events": (30, 8), "traffic-signs": (16, 2), "resnet18": (9, 1)}
"""Of the networks with binary spikes: the turns, and the steps of each."""
_OTHER_NETWORKS = (
    *("resnet18-counts", "fine-tuned", "gestures"),
    *("super-resolution, pretrained", "super-resolution, perceptual", "depthwise"),
)
_OTHER_TURNS = 7, 1
_LEAST_SPEEDS = {
    "AVX-512": {"resnet18": 1.4, "demo": 1.35, "events": 1.2, "traffic-signs": 1.15},
    "AVX2": {"resnet18": 1.2, "demo": 1.1, "events": 1.1, "traffic-signs": 1.0},
}
_LEAST_OTHER_SPEED = 0.95
"""Two measurements of the same code differ by about this much."""
_TINY_DEMO = "--preset=tiny", "--workers=2", "--rounds=1"


def list_levels() -> list[str]:
    """The builds that this processor can run, the best first."""
    best, levels = build.level(), list(build.LEVELS)
    if best is None:
        raise SystemExit("this benchmark needs the compiled kernels, and there are none for this processor")
    return levels[levels.index(best) :] if best in levels else [best]


def measure_steps(
    ledger: Ledger,
    sources: Sequence[Path],
    work: Path,
    level: str,
    turns: Mapping[str, tuple[int, int]],
    *,
    quick: bool,
) -> None:
    """A row for each network, with one build of the kernels."""
    with Contestants(sources, level, work, quick=quick) as contestants:
        for net, counts in turns.items():
            key = {"part": "step", "build": _BUILD_NAMES[level], "net": net}
            ledger.once(key, partial(contestants.compare, net, *counts))


def measure_demo(sources: Sequence[Path], work: Path, *, quick: bool) -> Row:
    """The default run of each version. The steps have compiled the engines' kernels, and a tiny run does the rest."""
    found = []
    for source in sources:
        run, cpu_s = time_run(source, _TINY_DEMO, work / "run")
        if not quick:
            run, cpu_s = time_run(source, (), work / "run")
        found.append((cpu_s, run.report["rounds"][-1]["model_sha256"]))
    (earlier_s, earlier_model), (now_s, model) = found
    return {
        "run_s": now_s,
        "earlier_run_s": earlier_s,
        "speed": earlier_s / now_s,
        "same_model": model == earlier_model,
    }


def list_targets(rows: Sequence[Row]) -> Iterator[Row]:
    """The `must` rows."""
    for row in rows:
        if row["part"] == "step":
            least = _LEAST_SPEEDS.get(row["build"], {}).get(row["net"], _LEAST_OTHER_SPEED)
            yield must(f"{row['build']}, step of {row['net']}: speed over version 0.8", row["speed"], ">=", least)
        elif row["part"] == "peer":
            difference = abs(row["cost_over_layers"] - 1)
            yield must(f"{row['net']}: modelled energy, relative distance from the layers'", difference, "<=", 0.005)
        elif row["part"] == "demo":
            yield must("the whole demo: speed over version 0.8", row["speed"], ">=", 1.25)
            yield must("the whole demo: final model equals that of version 0.8", int(row["same_model"]), "==", 1)
        elif row["part"] == "start":
            yield must("simulation: start with ten times the clients, times as long", row["start_growth"], "<=", 12)
        else:
            yield must("simulation: time of a round over a hand-written loop's", row["over_hand"], "<=", 1.8)


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    ledger, quick = Ledger.open(options.keep), options.quick
    use_threads(1)
    torch._dynamo.config.recompile_limit = 64  # each layer's neurons have their own shape
    with tempfile.TemporaryDirectory() as temporary:
        work = Path(temporary)
        sources = [ROOT if quick else unpack_commit(RELEASE, work), ROOT]
        (best, *other_levels), binary = list_levels(), {"demo": (2, 1)} if quick else _TURNS
        time_steps = partial(measure_steps, ledger, sources, work, quick=quick)
        time_steps(best, binary)
        ledger.once({"part": "demo"}, partial(measure_demo, sources, work, quick=quick))
        clients = many_clients.PER_ROUND if quick else 1000
        ledger.once({"part": "start"}, partial(many_clients.measure_start, clients))
        ledger.once({"part": "round"}, partial(many_clients.measure_rounds, clients, 1 if quick else 9))
        for level in () if quick else other_levels:
            time_steps(level, binary)
        time_steps(best, {} if quick else dict.fromkeys(_OTHER_NETWORKS, _OTHER_TURNS))
        reuse_heap()  # as in a worker, and for both contestants. A user's program that simulates has not
        for net, (turns, _) in binary.items():
            ledger.once({"part": "peer", "net": net}, partial(measure_beside_peer, net, turns // 2, work, quick=quick))
    rows = ledger.everything()
    finish("binary_step", options, [0], rows, list(list_targets(rows)), ["spikingjelly", "snntorch"])


if __name__ == "__main__":
    main()
