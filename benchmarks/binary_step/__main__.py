"""Training steps with binary spikes beside SpikingJelly, and a simulation of many clients beside a hand-written loop.

All times are CPU times on one thread, and contestants take turns. SpikingJelly has the same weights, runs in FP32, and
has its neurons compiled by torch. With --quick, everything is small.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

os.environ.setdefault("OMP_WAIT_POLICY", "passive")  # before torch loads, as in a worker

import torch
from support.results import Row, finish, must

from benchmarks.binary_step import many_clients
from benchmarks.binary_step.peers import measure_beside_peer
from benchmarks.binary_step.start import measure_start
from benchmarks.support.ledger import Ledger, make_parser
from neuro_engine.threads import use_threads
from worker.memory import reuse_heap

_TURNS = {"demo": 15, "events": 15, "traffic-signs": 8, "resnet18": 4}
_PARTS = "simulation", "peers"


def list_targets(ledger: Ledger) -> Iterator[Row]:
    """The `must` rows. One whose part was left out has no value."""

    def read(name: str, **key: str) -> float | None:
        row = ledger.find(key)
        return None if row is None else float(row[name])

    for net in _TURNS:
        yield must(f"step of {net}: speed over SpikingJelly", read("over_peer", part="peer", net=net), ">=", 2)
        ratio = read("cost_over_layers", part="peer", net=net)
        distance = None if ratio is None else abs(ratio - 1)
        yield must(f"{net}: modelled energy, relative distance from the layers'", distance, "<=", 0.005)
    growth = read("start_growth", part="start")
    yield must("simulation: start with ten times the clients, times as long", growth, "<=", 12)
    yield must("simulation: time of a round over a hand-written loop's", read("over_hand", part="round"), "<=", 1.15)
    yield must("simulation: the same with counting", read("counted_over_hand", part="counted round"), "<=", 1.8)
    yield must("simulation: start with many clients, over version 0.10", read("over_release", part="start"), "<=", 0.4)


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--only", nargs="+", choices=_PARTS, default=_PARTS, help="measure only these parts")
    options = parser.parse_args()
    ledger, quick = Ledger.open(options.keep), options.quick
    use_threads(1)
    torch._dynamo.config.recompile_limit = 64  # each layer's neurons have their own shape
    if "simulation" in options.only:
        clients = many_clients.PER_ROUND if quick else 1000
        ledger.once({"part": "start"}, partial(measure_start, clients, 1 if quick else 3))
        measure_rounds = partial(many_clients.measure_rounds, clients, 1 if quick else 25)
        ledger.once({"part": "round"}, measure_rounds)
        ledger.once({"part": "counted round"}, partial(measure_rounds, counts=True))
    if "peers" in options.only:
        reuse_heap()  # as in a worker, and for both contestants. A user's program that simulates has not
        with tempfile.TemporaryDirectory() as work:
            for net, turns in ({"demo": 1} if quick else _TURNS).items():
                measure = partial(measure_beside_peer, net, turns, Path(work), quick=quick)
                ledger.once({"part": "peer", "net": net}, measure)
    finish("binary_step", options, [0], ledger.everything(), list(list_targets(ledger)), ["spikingjelly", "snntorch"])


if __name__ == "__main__":
    main()
