"""`neurofed.meter` on other people's networks: what it counts, how it agrees with others, and the time it adds.

It needs `make .venv/interop`. The networks of the libraries' zoos are narrowed, and all inputs are random.
"""

from __future__ import annotations

import statistics
import sys
import time
import warnings
from collections.abc import Callable

import torch
from support import own_networks
from support.places import PEERS
from support.results import Row, finish, must, parse_arguments
from support.spike_sums import SPIKE_SUMS
from torch import nn

import neurofed
from benchmarks.support.recurrent_round import BY_HAND, profile_step, time_rounds

_CHIPS = ("core20_28nm", "core32_28nm")
_UNEQUAL_BATCHES = ((32, 4), (32, 32, 1), (64, 2), (24, 8, 3))


def _measure_completeness(kind: own_networks.Kind) -> Row:
    operations, neurons, meter = kind.measure_completeness()
    return {"network": kind.name, "operations": operations, "neurons": neurons, "missing": meter.uncounted_layers}


def _compare_with_converted(*, quick: bool) -> list[Row]:
    from support.interoperability import snntorch_networks, spikingjelly_networks

    kinds = [*snntorch_networks.KINDS, *spikingjelly_networks.KINDS]
    return [
        {
            "converted": f"{kind.library}: {kind.name}",
            **{chip: own_networks.compare_with_converted(kind, chip) for chip in _CHIPS},
        }
        for kind in kinds[: 2 if quick else None]
    ]


@torch.no_grad()
def _compare_with_neurobench() -> Row:
    """A network with learned leaks, which is not converted."""
    import snntorch as snn
    from neurobench.metrics.workload import ActivationSparsity, SynapticOperations
    from neurobench.models import SNNTorchModel

    torch.manual_seed(0)
    first, second, last = (snn.Leaky(0.9, 0.2, init_hidden=True, learn_beta=True, output=n == 2) for n in range(3))
    network = nn.Sequential(
        *(nn.Conv2d(2, 8, 3, padding=1), first, nn.MaxPool2d(2), nn.Conv2d(8, 8, 3, 2), second),
        *(nn.Flatten(), nn.Linear(72, 10), last),
    )
    model = SNNTorchModel(network)
    inputs = torch.randn(16, 10, 2, 16, 16).relu()
    with neurofed.meter(network) as meter:
        model(inputs)
    model.register_hooks()
    outputs = model(inputs)
    rate = 1 - ActivationSparsity()(model, outputs, (inputs, None))
    theirs = SynapticOperations()(model, outputs, (inputs, None))
    assert meter.spike_rate is not None
    return {
        "peer": "NeuroBench",
        "additions": meter.additions / (theirs["Effective_ACs"] * len(inputs)),
        "multiplications": meter.multiplications / (theirs["Effective_MACs"] * len(inputs)),
        "firing_rate": meter.spike_rate / rate,
    }


def _compare_conventions(name: str) -> Row:
    """The independent count has hooks on the layers, and knows which of them take spikes."""
    meter, additions, multiply_adds = SPIKE_SUMS[name].compare()
    papers, expected_j = meter.operation_energy, 0.9e-12 * additions + 4.6e-12 * multiply_adds
    return {"inputs": name, "first": papers.energy_j / expected_j, "second": papers.rate_energy_j / expected_j}


def _compare_unequal_batches(sizes: tuple[int, ...], chip: str) -> Row:
    """The buffers of the default chip have room for 18 of these images, but not for 32."""
    torch.manual_seed(0)
    layers = [x for inputs in (3, 16) for x in (nn.Conv2d(inputs, 16, 3, padding=1), nn.BatchNorm2d(16), nn.ReLU())]
    network, images = nn.Sequential(*layers, nn.Flatten(), nn.Linear(4096, 4)), torch.rand(max(sizes), 3, 16, 16)
    optimizer = torch.optim.SGD(network.parameters(), 0.0)

    def model_energy_j(*batches: int) -> float:
        with neurofed.meter(network, chip=chip) as meter:
            for size in batches:
                with meter.batch(examples=size, steps=1):
                    own_networks.train_step(network, images[:size], torch.arange(size) % 4, optimizer)
        assert meter.energy_j is not None
        return meter.energy_j

    ratio = model_energy_j(*sizes) / sum(map(model_energy_j, sizes))
    return {"batches": ", ".join(map(str, sizes)), "chip": chip, "together": ratio}


def _time_rounds(*, quick: bool) -> list[Row]:
    sizes = {"batches": 1, "rounds": 2, "turns": 1} if quick else {"batches": 4, "rounds": 4, "turns": 5}
    seconds = time_rounds(steps=100, **sizes)
    return [{"round": name, "cpu_s": x, "over_by_hand": x / seconds[BY_HAND]} for name, x in seconds.items()]


def _profile_step(turns: int) -> list[Row]:
    parts = "forward_ms", "backward_ms", "afterwards_ms"
    return [
        {"profiled": name, **{part: 1e3 * x for part, x in zip(parts, seconds, strict=True)}}
        for name, seconds in profile_step(steps=100, turns=turns).items()
    ]


def _time(function: Callable[[], object]) -> float:
    start = time.process_time()
    function()
    return time.process_time() - start


def _time_step(name: str, layers: list[nn.Module], shape: tuple[int, ...], batch: int, pairs: int) -> Row:
    """Each metered step opens a meter of its own, which is the slowest way to use one. The optimizer is SGD."""
    torch.manual_seed(0)
    network = nn.Sequential(*layers)
    kind = own_networks.Kind(name, lambda: network, shape, "step", None)
    run, (inputs, targets) = kind.prepare_loop(network), kind.draw(batch)
    optimizer = torch.optim.SGD(network.parameters(), 1e-3)

    def train() -> None:
        own_networks.train_step(run, inputs, targets, optimizer)

    def train_metered() -> None:
        with neurofed.meter(network):
            train()

    train_metered()
    ratios = [_time(train_metered) / _time(train) for _ in range(pairs)]
    return {"timed": name, "ratio": statistics.median(ratios)}


def _time_steps(pairs: int) -> list[Row]:
    import snntorch as snn

    rows = []
    neurons: dict[str, Callable[[], nn.Module]] = {
        "hand-written": own_networks.Cell,
        "snnTorch": lambda: snn.Leaky(0.9, init_hidden=True),
    }
    for author, fire in neurons.items():
        maps = [nn.Conv2d(3, 32, 3, padding=1), fire(), nn.MaxPool2d(2), nn.Conv2d(32, 64, 3, padding=1), fire()]
        maps += [nn.Flatten(), nn.Linear(64 * 256, 10)]
        rows.append(_time_step(f"convolutional, {author}", maps, (4, 3, 32, 32), 16, pairs))
        vectors = [nn.Linear(700, 128), fire(), nn.Linear(128, 128), fire(), nn.Linear(128, 20)]
        rows.append(_time_step(f"tiny with 50 time steps, {author}", vectors, (50, 700), 32, pairs))
    return rows


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    sys.path.append(str(PEERS))
    warnings.simplefilter("ignore")  # of the libraries
    torch.set_num_threads(1)
    kinds = own_networks.HAND_WRITTEN + ([] if options.quick else own_networks.OF_LIBRARIES + own_networks.ZOO)
    counted = [_measure_completeness(kind) for kind in kinds]
    converted = _compare_with_converted(quick=options.quick)
    peer = _compare_with_neurobench()
    timed = _time_steps(1 if options.quick else 21)
    conventions = list(map(_compare_conventions, SPIKE_SUMS))
    unequal = [_compare_unequal_batches(sizes, chip) for sizes in _UNEQUAL_BATCHES for chip in _CHIPS]
    rounds = _time_rounds(quick=options.quick)
    profiled = _profile_step(1 if options.quick else 21)
    complete = [abs(row["operations"] - 1) <= 0.01 and row["neurons"] == 1 for row in counted]
    ratios = [row[chip] for row in converted for chip in _CHIPS]
    errors = [abs(peer[key] - 1) for key in ("additions", "multiplications", "firing_rate")]
    targets = [
        must("share of the networks with a complete cost", statistics.fmean(complete), ">=", 1.0),
        must("energy over that of the converted network, lowest", min(ratios), ">=", 0.95),
        must("energy over that of the converted network, highest", max(ratios), "<=", 1.05),
        must("largest difference from NeuroBench", max(errors), "<=", 0.01),
    ]
    for name, values, tolerance in (
        ("energy of unequal batches over their sum", [row["together"] for row in unequal], 0.03),
        ("second convention over an independent count", [row["second"] for row in conventions], 0.02),
    ):
        targets.append(must(f"{name}, smallest", min(values), ">=", 1 - tolerance))
        targets.append(must(f"{name}, largest", max(values), "<=", 1 + tolerance))
    (federated,) = (row["over_by_hand"] for row in rounds if row["round"] == "federate")
    targets.append(must("time of a counted recurrent round over a hand-written loop", federated, "<=", 1.5))
    for row in timed:
        limit = 2.2 if row["timed"].startswith("tiny") else 1.5
        targets.append(must(f"time of a metered step, {row['timed']}", row["ratio"], "<=", limit))
    finish(
        "meter", options, [0], [*counted, *converted, peer, *conventions, *unequal, *timed, *rounds, *profiled], targets
    )


if __name__ == "__main__":
    main()
