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
_PARTS = "steps", "presets", "demo", "simulation", "peers"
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


def list_targets(ledger: Ledger) -> Iterator[Row]:
    """The `must` rows. One whose part was left out has no value."""

    def read(name: str, **key: str) -> float | None:
        row = ledger.find(key)
        return None if row is None else float(row[name])

    builds = [_BUILD_NAMES[level] for level in list_levels()]
    for name in builds:
        for net in (*_TURNS, *(_OTHER_NETWORKS if name == builds[0] else ())):
            speed = read("speed", part="step", build=name, net=net)
            least = _LEAST_SPEEDS.get(name, {}).get(net, _LEAST_OTHER_SPEED)
            yield must(f"{name}, step of {net}: speed over version 0.8", speed, ">=", least)
    for net in _TURNS:
        ratio = read("cost_over_layers", part="peer", net=net)
        distance = None if ratio is None else abs(ratio - 1)
        yield must(f"{net}: modelled energy, relative distance from the layers'", distance, "<=", 0.005)
    yield must("the whole demo: speed over version 0.8", read("speed", part="demo"), ">=", 1.25)
    yield must("the whole demo: final model equals that of version 0.8", read("same_model", part="demo"), "==", 1)
    yield must(
        "simulation: start with ten times the clients, times as long", read("start_growth", part="start"), "<=", 12
    )
    yield must("simulation: time of a round over a hand-written loop's", read("over_hand", part="round"), "<=", 1.8)


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--only", nargs="+", choices=_PARTS, default=_PARTS, help="measure only these parts")
    options = parser.parse_args()
    ledger, quick, parts = Ledger.open(options.keep), options.quick, options.only
    (best, *other_levels), binary = list_levels(), {"demo": (2, 1)} if quick else _TURNS
    use_threads(1)
    torch._dynamo.config.recompile_limit = 64  # each layer's neurons have their own shape
    with tempfile.TemporaryDirectory() as temporary:
        work = Path(temporary)
        sources = [ROOT if quick else unpack_commit(RELEASE, work), ROOT]
        time_steps = partial(measure_steps, ledger, sources, work, quick=quick)
        for level in (best, *(() if quick else other_levels)) if "steps" in parts else ():
            time_steps(level, binary)
        if "presets" in parts and not quick:
            time_steps(best, dict.fromkeys(_OTHER_NETWORKS, _OTHER_TURNS))
        if "demo" in parts:
            ledger.once({"part": "demo"}, partial(measure_demo, sources, work, quick=quick))
        if "simulation" in parts:
            clients = many_clients.PER_ROUND if quick else 1000
            ledger.once({"part": "start"}, partial(many_clients.measure_start, clients))
            ledger.once({"part": "round"}, partial(many_clients.measure_rounds, clients, 1 if quick else 9))
        reuse_heap()  # as in a worker, and for both contestants. A user's program that simulates has not
        for net, (turns, _) in binary.items() if "peers" in parts else ():
            ledger.once({"part": "peer", "net": net}, partial(measure_beside_peer, net, turns // 2, work, quick=quick))
    finish("binary_step", options, [0], ledger.everything(), list(list_targets(ledger)), ["spikingjelly", "snntorch"])


if __name__ == "__main__":
    main()
