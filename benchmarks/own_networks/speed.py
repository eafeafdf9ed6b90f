"""The CPU time of a round: two clients train on random examples, and the aggregator scores 64."""

from __future__ import annotations

import copy
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from unittest.mock import patch

import torch
from support.user_networks import NETWORKS
from torch import nn
from torch.utils.data import TensorDataset

import neurofed
from benchmarks.own_networks.compiled import compile_network
from benchmarks.own_networks.hand_loop import BATCH, HandLoop
from benchmarks.support.ledger import Row
from neuro_engine.interop.module_layout import are_mostly_equal

ON_WORKERS = "by_hand"
"""The network that is also timed on real workers."""
_TURN_ROUNDS = 3
"""The loops run a round after each third one of ours."""
_SETTLING_ROUNDS = 10


def draw_federation(name: str) -> tuple[nn.Module, list[TensorDataset], TensorDataset]:
    """The module, the clients and the test set. A client has four batches, or two if it has frames of a camera."""
    torch.manual_seed(0)
    network = NETWORKS[name]
    examples = (2 if len(network.shape) > 3 else 4) * BATCH
    *clients, test = (TensorDataset(*network.draw(size)) for size in (examples, examples, 2 * BATCH))
    return network.build(), clients, test


def start_loops(name: str, *, compiles: bool) -> dict[str, HandLoop]:
    """The plain loop and the compiled one, each after its first round."""
    module, clients, test = draw_federation(name)
    forms = {"hand": copy.deepcopy(module)} | ({"compiled": compile_network(name, module)} if compiles else {})
    loops = {key: HandLoop(form.eval(), clients, test) for key, form in forms.items()}
    with torch.no_grad():
        scores = [loop.predict(test.tensors[0][:BATCH].clone()) for loop in loops.values()]
    if not are_mostly_equal(scores[0], scores[-1]):
        raise SystemExit(f"{name}: the compiled network gives other scores: mend benchmarks/own_networks/compiled.py")
    for loop in loops.values():
        loop.run_round()
    return loops


def time_federate(name: str, *, quick: bool, compiles: bool) -> Row:
    """The mean of all rounds of `federate` but the first, so that those count which also describe a step."""
    loops, rounds_s = start_loops(name, compiles=compiles), list[float]()
    arguments, began_s = draw_federation(name), time.process_time()

    def take_turn(_numbers: Any) -> None:
        nonlocal began_s
        rounds_s.append(time.process_time() - began_s)
        if len(rounds_s) % _TURN_ROUNDS == 0:
            with torch.random.fork_rng(devices=[]):
                for loop in loops.values():
                    loop.run_round()
        began_s = time.process_time()

    with tempfile.TemporaryDirectory() as folder:
        run = neurofed.federate(*arguments, rounds=_TURN_ROUNDS if quick else 0, progress=take_turn, out=folder)
        converted = not any("was not converted" in note for note in run.report["notes"])
    round_s = statistics.mean(rounds_s[1:])
    return {"converted": converted, "start_s": rounds_s[0] - round_s, **_compare(round_s, loops)}


def time_workers(*, quick: bool, compiles: bool) -> Row:
    """A round with an aggregator and two workers as processes, which are idle or absent while the loops run."""
    loops = start_loops(ON_WORKERS, compiles=compiles)
    rounds, used_s = (3 if quick else 10) * _SETTLING_ROUNDS, list[float]()
    for loop in [*loops.values()] * 2:
        loop.run_round()
    with tempfile.TemporaryDirectory() as folder:
        (package := Path(folder, "own_network-1.dist-info")).mkdir()
        (package / "METADATA").write_text("Name: own-network\nVersion: 1\n")
        (package / "entry_points.txt").write_text(
            f"[neurofed.workloads]\nown-network = {__package__}.plugin:WORKLOAD\n"
        )
        path = [folder, *sys.path]
        with patch.object(sys, "path", path), patch.dict(os.environ, PYTHONPATH=os.pathsep.join(path)):
            options: dict[str, Any] = {"workers": 2, "rounds": rounds, "out": Path(folder, "runs")}
            neurofed.run("own-network", progress=lambda _: used_s.append(_read_cpu_s(os.getpid())), **options)
    for loop in [*loops.values()] * 2:
        loop.run_round()
    middle_s = used_s[_SETTLING_ROUNDS:-_SETTLING_ROUNDS]
    return _compare((middle_s[-1] - middle_s[0]) / (len(middle_s) - 1), loops)


def _read_cpu_s(pid: int) -> float:
    """The CPU time of a process and of all its descendants so far."""
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    children: Sequence[str] = [
        x for file in Path(f"/proc/{pid}/task").glob("*/children") for x in file.read_text().split()
    ]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK") + sum(_read_cpu_s(int(child)) for child in children)


def _compare(round_s: float, loops: dict[str, HandLoop]) -> Row:
    row: Row = {"round_s": round_s}
    for key, loop in loops.items():
        row[f"{key}_s"] = statistics.median(loop.rounds_s[1:])
        row[f"over_{key}"] = row[f"{key}_s"] / round_s
    return row
