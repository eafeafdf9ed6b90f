"""Times the steps with one build of the kernels."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

import torch
from support.results import Row

from benchmarks.preset_step.cases import NETS, OURS, UNTUNED_SIZE, Contestants, Setup
from benchmarks.preset_step.peers import Step, keeps_quality
from benchmarks.support.builds import BUILDS
from benchmarks.support.snn import timing
from neuro_engine.kernels.native.binding import call
from neuro_engine.precision import LossScaler
from neuro_engine.threads import use_threads

_CONTROL_PRODUCTS, _CONTROL_SIDE = 16, 512
_PROFILED_STEPS = 3


def measure_build(level: str, cases: Sequence[tuple[str, str]], work: Path, *, quick: bool) -> list[Row]:
    """The rows of networks and their sizes."""
    rows = []
    for name, size in cases:
        net = NETS[name]
        torch.manual_seed(0)
        contestants = net.prepare(Setup(work, net.untuned if size == UNTUNED_SIZE else {}, quick))
        rounds = 1 if quick else net.rounds
        ours, *peers = measure(contestants, rounds)
        if name == "fine-tuned":
            ours |= measure_two_threads(contestants[OURS].step, rounds)
        rows += [{"build": BUILDS[level], "net": name, "size": size, **row} for row in (ours, *peers)]
    return rows


def measure(contestants: Contestants, rounds: int) -> list[Row]:
    """Our row with its profile, and then a row for each peer, with its quality and our speed over it."""
    timings = timing.time_in_turns({name: one.step for name, one in contestants.items()}, rounds=rounds, passes=1)
    ours = timings.pop(OURS)
    peers: list[Row] = [
        {"contestant": name, **timed.row(), "our_speed": timing.ratio(timed, ours)} for name, timed in timings.items()
    ]
    for row in peers:
        row.update(contestants[row["contestant"]].measure_quality())
    min(filter(keeps_quality, peers), key=lambda row: row["our_speed"])["is_strongest"] = True
    return [{"contestant": OURS, **ours.row(), **profile_step(contestants[OURS].step)}, *peers]


def profile_step(step: Step) -> Row:
    """The shares of a step's CPU time: the C kernels of both passes, the update of the weights, and the rest."""
    spent_s = {"kernels": 0.0, "update": 0.0, "all": 0.0}

    def time_calls(part: str, function: Callable[..., object]) -> Callable[..., object]:
        def run(*arguments: object, **options: object) -> object:
            began_s = time.process_time()
            result = function(*arguments, **options)
            spent_s[part] += time.process_time() - began_s
            return result

        return run

    with (
        patch("neuro_engine.kernels.native.training.call", time_calls("kernels", call)),
        patch("neuro_engine.kernels.native.residual.call", time_calls("kernels", call)),
        patch.object(LossScaler, "unscale", time_calls("update", LossScaler.unscale)),
        patch.object(LossScaler, "step", time_calls("update", LossScaler.step)),
    ):
        for _ in range(_PROFILED_STEPS):
            time_calls("all", step)()
    if not spent_s["kernels"]:  # the layers ran one by one
        return {}
    shares = {f"{part}_share": spent_s[part] / spent_s["all"] for part in ("kernels", "update")}
    return {**shares, "other_share": 1 - sum(shares.values())}


def measure_two_threads(step: Step, rounds: int) -> Row:
    """The speed of two threads over one: of a step, and of a loop whose threads share nothing."""
    ours, control = [], []
    for _ in range(rounds):
        ours.append(_time_wall_s(step, 1) / _time_wall_s(step, 2))
        control.append(_time_products_s(1) / _time_products_s(2))
    return {"two_threads_speed": statistics.median(ours), "two_threads_control": statistics.median(control)}


def _time_products_s(threads: int) -> float:
    matrices = torch.rand(_CONTROL_PRODUCTS, _CONTROL_SIDE, _CONTROL_SIDE)
    with ThreadPoolExecutor(threads) as pool:
        began_s = time.perf_counter()
        list(pool.map(lambda x: x @ x, matrices))
        return time.perf_counter() - began_s


def _time_wall_s(step: Step, threads: int) -> float:
    use_threads(threads)
    began_s = time.perf_counter()
    step()
    wall_s = time.perf_counter() - began_s
    use_threads(1)
    return wall_s
