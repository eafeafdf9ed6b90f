"""The speed of a training step, compared with the same network in plain torch, SpikingJelly and snnTorch.

NeuroFed trains as a worker does: in fp16, counting operations, with fused Adam. A twin has the same weights, norm,
neurons, surrogate gradient and optimizer, in float32. Its gradients are compared with ours in fp32. It runs eager,
with compiled neurons, and compiled as a whole; the fastest form counts. A library's contestant is the twin with the
library's neurons. Contestants take turns on one thread, and CPU times are compared round by round.

The share of the peak is the chip's executed operations in a second, over the multiply-adds of a large matrix product.
"""

from __future__ import annotations

import copy
import os
import statistics
from collections.abc import Callable, Mapping
from typing import Any

os.environ.setdefault("OMP_WAIT_POLICY", "passive")  # before torch loads: waiting in a loop would count as work

import torch
import torch.nn.functional as F
from support.results import Row, finish, must, parse_arguments
from torch import Tensor, nn

from benchmarks.support.snn import timing
from benchmarks.support.snn.cases import SpeedCase, build_case, draw_case
from benchmarks.support.snn.library_neurons import LIBRARY_NEURONS
from benchmarks.support.snn.peers import installed_libraries
from benchmarks.support.snn.twin import MakeNeurons, PlainNeurons, build_twin
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup, Step
from neuro_engine.trace import Engine, Trace
from worker.memory import reuse_heap

OURS, TWIN = "NeuroFed", "twin"
EAGER, COMPILED_NEURONS, COMPILED = "eager", "compiled neurons", "compiled"
TARGETS = {
    "default": 2.0,
    "VGG-like": 3.0,
    "traffic-signs": 2.0,
    "MLP": 2.0,
    "recurrent": 2.0,
    "1-D convolutions": 2.0,
    "max_spikes 4": 1.5,
    "max_spikes 8": 1.5,
}
"""Least speed over the best twin."""
WITH_LIBRARIES, WITH_TWO_THREADS = ("default", "traffic-signs"), "VGG-like"
RANDOM_SEEDS = range(3000, 3020)
"""Of the random networks. Nothing was tuned on them."""
MAX_GRADIENT_ERROR = 1e-4
_LR = 1e-5
"""So low that the firing rates stay as they were calibrated."""
_MOST_UNROLLED_STEPS = 32
"""Of a longer sequence one step is compiled. Compiling a hundred takes many minutes."""
_ROUNDS, _ROUNDS_OF_LARGE, _LARGE_OPS = 15, 5, 1e9


def compare_gradients(case: SpeedCase, make_neurons: MakeNeurons = PlainNeurons) -> float:
    """The distance between the twin's gradient and ours in fp32, over the length of ours.

    It is the median of up to three pairs of examples: now and then, rounding decides whether a neuron fires.
    """
    network = copy.deepcopy(case.network)
    network.set_precision("fp32")
    models = network, build_twin(network, case.inputs, make_neurons=make_neurons)
    pairs = zip(case.inputs[:, :6].split(2, 1), case.targets[:6].split(2), strict=True)
    return statistics.median_low(_measure_distance(models, *pair) for pair in pairs)


def _measure_distance(models: tuple[nn.Module, nn.Module], inputs: Tensor, targets: Tensor) -> float:
    gradients = [torch.autograd.grad(F.cross_entropy(m(inputs), targets), list(m.parameters())) for m in models]
    ours, theirs = (
        {name.replace(".neurons", ""): x for (name, _), x in zip(model.named_parameters(), found, strict=True)}
        for model, found in zip(models, gradients, strict=True)
    )
    errors = torch.cat([(theirs[name] - x).flatten() for name, x in ours.items()])
    return float(errors.norm() / torch.cat([x.flatten() for x in ours.values()]).norm())


def make_our_step(case: SpeedCase) -> Callable[[], Step]:
    """A step as a worker makes it, which adds the step's counts to those of the round."""
    group, of_round = CoreGroup(case.network, Chip.load("core20_28nm")), Trace()
    optimizer = torch.optim.Adam(case.network.parameters(), _LR, fused=True)

    def step() -> Step:
        nonlocal of_round
        done = group.train_step(case.inputs, case.targets, F.cross_entropy, optimizer)
        assert done.trace is not None
        of_round += done.trace
        return done

    return step


def make_peer_step(case: SpeedCase, form: str, make_neurons: MakeNeurons = PlainNeurons) -> Callable[[], None]:
    """A step of a twin in one of its three forms."""

    def compile_neurons(layer: Any) -> nn.Module:
        neurons: Any = make_neurons(layer)
        method = "forward" if len(case.inputs) <= _MOST_UNROLLED_STEPS else "step"
        setattr(neurons, method, torch.compile(getattr(neurons, method), dynamic=False))
        return neurons  # type: ignore[no-any-return]

    twin = build_twin(
        case.network, case.inputs, make_neurons=compile_neurons if form == COMPILED_NEURONS else make_neurons
    )
    forward: Callable[[Tensor], Tensor] = torch.compile(twin, dynamic=False) if form == COMPILED else twin
    optimizer = torch.optim.Adam(twin.parameters(), _LR, fused=True)

    def step() -> None:
        optimizer.zero_grad()
        F.cross_entropy(forward(case.inputs), case.targets).backward()
        optimizer.step()

    return step


def find_lead(timings: Mapping[str, timing.Timing], peer: str) -> float | None:
    """Our speed over the fastest contestant whose name begins with `peer`; None if there is none."""
    others = (timed for name, timed in timings.items() if name != OURS and name.startswith(peer))
    return min((timing.ratio(timed, timings[OURS]) for timed in others), default=None)


def measure_case(
    name: str, case: SpeedCase, forms: Mapping[str, tuple[str, ...]], most_rounds: int = _ROUNDS
) -> list[Row]:
    """A row for each contestant, then one that compares them. `forms` are those of each peer."""
    neurons = {TWIN: PlainNeurons, **LIBRARY_NEURONS}
    error = max(compare_gradients(case, neurons[peer]) for peer in forms)
    torch.compiler.reset()
    steps = {f"{peer}, {form}": make_peer_step(case, form, neurons[peer]) for peer in forms for form in forms[peer]}
    our_step = make_our_step(case)
    trace = our_step().trace
    assert trace is not None
    ops = sum(count.executed_ops for _, engine, count in trace if engine is not Engine.UPDATE)
    rounds = min(most_rounds, _ROUNDS_OF_LARGE if ops > _LARGE_OPS else _ROUNDS)
    timings = timing.time_in_turns({OURS: our_step, **steps}, rounds=rounds, passes=1)
    peak = timing.measure_peak()
    comparison = {
        "net": name,
        "over_twin": find_lead(timings, TWIN),
        "over_peer": find_lead(timings, ""),
        "of_peak": 1e3 * ops / timings[OURS].row()["cpu_ms"] / peak,
        "peak_multiply_adds_per_s": peak,
        "gradient_error": error,
        "rates": [round(trace.spike_rate(layer), 3) for layer in trace.layers],
        "gradient_densities": [round(trace.gradient_density(layer), 3) for layer in trace.layers],
    }
    print(name, {contestant: round(timed.row()["cpu_ms"], 1) for contestant, timed in timings.items()}, flush=True)
    return [*({"net": name, "contestant": who, **timed.row()} for who, timed in timings.items()), comparison]


def choose_forms(name: str, case: SpeedCase, quick: bool) -> dict[str, tuple[str, ...]]:
    """The forms in which each peer runs a network."""
    whole = (COMPILED,) if len(case.inputs) <= _MOST_UNROLLED_STEPS else ()
    compiled = () if quick else (COMPILED_NEURONS,)
    libraries = [library for library in LIBRARY_NEURONS if library in installed_libraries() and name in WITH_LIBRARIES]
    return {TWIN: (EAGER, *compiled, *(() if quick else whole)), **dict.fromkeys(libraries, (EAGER, *compiled))}


def list_targets(named: Mapping[str, Row], drawn: list[Row]) -> list[Row]:
    """The `must` rows, from the comparisons of the named networks and of the random ones."""
    error = max(row["gradient_error"] for row in (*named.values(), *drawn))
    return [
        *(
            must(f"{name}: speed over the best twin", row["over_twin"], ">=", TARGETS[name])
            for name, row in named.items()
        ),
        must("default: speed over the best peer", named["default"]["over_peer"], ">=", TARGETS["default"]),
        must("random networks: least speed over the eager twin", min(row["over_twin"] for row in drawn), ">=", 1),
        must("largest error of a twin's gradient", error, "<=", MAX_GRADIENT_ERROR),
    ]


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    torch.set_num_threads(1)
    torch._dynamo.config.recompile_limit = 64  # each layer's neurons have their own shape
    reuse_heap()  # as in a worker, and for all contestants
    rows: list[Row] = []
    named = {}
    for name in ("default", "recurrent") if options.quick else TARGETS:
        case = build_case(name)
        rows += measure_case(name, case, forms := choose_forms(name, case, options.quick))
        named[name] = rows[-1]
        if name == WITH_TWO_THREADS:
            torch.set_num_threads(2)
            rows += measure_case(f"{name}, two threads", case, forms)
            torch.set_num_threads(1)
    seeds = RANDOM_SEEDS[:2] if options.quick else RANDOM_SEEDS
    drawn = [measure_case(f"random {seed}", draw_case(seed), {TWIN: (EAGER,)}, 5)[-1] for seed in seeds]
    packages = [package for library, package in installed_libraries().items() if library in LIBRARY_NEURONS]
    finish("train_step", options, [0, *seeds], [*rows, *drawn], list_targets(named, drawn), packages)


if __name__ == "__main__":
    main()
