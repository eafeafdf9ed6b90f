"""Times a round of `federate` with its defaults for users' own networks, against a hand-written FedAvg loop.

The loop also runs with `torch.compile`, except with --quick or --no-compile. TORCHINDUCTOR_CACHE_DIR keeps its code.
All times are CPU times on one thread. Some networks are also trained on MNIST, which needs NEUROFED_DATA.
"""

from __future__ import annotations

import statistics
import sys
from collections.abc import Sequence
from functools import partial
from itertools import product

import torch
from support.places import PEERS
from support.results import finish, must
from support.user_networks import FURTHER, NETWORKS

from benchmarks.own_networks.accuracy import compare_accuracy
from benchmarks.own_networks.speed import ON_WORKERS, time_federate, time_workers
from benchmarks.own_networks.unconverted import (
    DIGIT_NETWORKS,
    LEAST_SPEEDS,
    UNCONVERTED,
    measure_sample_error,
    time_unconverted,
)
from benchmarks.support.ledger import Ledger, Row, make_parser
from worker.training.sampled_steps import LEAST_STEPS

_SEEDS = (0, 1, 2)
_LEAST_SPEEDS = {"recurrent": 4, "learned_beta": 4, "by_hand": 3, "step_norm": 2}
_LIBRARIES = ("snntorch", "spikingjelly", "norse", "sinabs")
_QUICK_NETWORKS = ("by_hand", "lsnn")


def _list_targets(rows: Sequence[Row]) -> list[Row]:
    speeds = {row["variant"]: row for row in rows if row["part"] == "speed"}
    further = [speeds[network.name] for network in FURTHER if network.name in speeds]
    gains = [row["accuracy"] - row["hand_accuracy"] for row in rows if row["part"] == "accuracy"]
    (workers,) = (row for row in rows if row["part"] == "workers")
    return [
        *(
            must(f"{name}: speed over the hand-written loop", speeds.get(name, {}).get("over_hand"), ">=", least)
            for name, least in _LEAST_SPEEDS.items()
        ),
        must("further networks: median speed", statistics.median(row["over_hand"] for row in further), ">=", 3),
        must(
            "further networks: lowest speed of those that convert",
            min(row["over_hand"] for row in further if row["converted"]),
            ">=",
            1.5,
        ),
        must("gesture: speed over the compiled loop", speeds.get("gesture", {}).get("over_compiled"), ">=", 1.5),
        must(f"{ON_WORKERS} on real workers: speed", workers["over_hand"], ">=", _LEAST_SPEEDS[ON_WORKERS]),
        must("accuracy minus that of the original", statistics.mean(gains) if gains else None, ">=", -0.01),
    ]


def _list_unconverted_targets(rows: Sequence[Row]) -> list[Row]:
    errors = [row for row in rows if row["part"] == "sample"]

    def find_worst(name: str) -> float | None:
        return max((row[name] for row in errors), default=None)

    return [
        *(
            must(f"{row['variant']}: speed unconverted", row["over_hand"], ">=", LEAST_SPEEDS[row["steps"]])
            for row in rows
            if row["part"] == "unconverted"
        ),
        must("the meter's sample: largest error of a run's energy", find_worst("energy_error"), "<=", 0.01),
        must("the meter's sample: largest error of a run's firing rate", find_worst("rate_error"), "<=", 0.03),
        must("the meter's sample: models that differ", find_worst("other_models"), "==", 0),
    ]


def _measure_unconverted(ledger: Ledger, *, quick: bool) -> None:
    for name, steps in [(UNCONVERTED[-1], 16)] if quick else product(UNCONVERTED, LEAST_SPEEDS):
        key = {"part": "unconverted", "variant": f"{name}, {steps} steps", "steps": steps}
        ledger.once(key, partial(time_unconverted, name, steps, quick=quick), alone=True)
    for name, steps, seed in () if quick else product(DIGIT_NETWORKS, (LEAST_STEPS, *LEAST_SPEEDS), _SEEDS):
        key = {"part": "sample", "variant": f"{name}, {steps} steps", "seed": seed}
        ledger.once(key, partial(measure_sample_error, name, steps, seed))


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--no-compile", action="store_true", help="leave out the compiled loop, which takes longest")
    parser.add_argument("--only-unconverted", action="store_true", help="measure only long rounds without conversion")
    options = parser.parse_args()
    form = {"quick": options.quick, "compiles": not (options.quick or options.no_compile)}
    sys.path.append(str(PEERS))
    torch.set_num_threads(1)
    ledger, seeds = Ledger.open(options.keep), () if options.quick else _SEEDS
    _measure_unconverted(ledger, quick=options.quick)
    if options.only_unconverted:
        rows = ledger.everything()
        finish("own_networks", options, seeds, rows, _list_unconverted_targets(rows), _LIBRARIES)
        return
    for name in _QUICK_NETWORKS if options.quick else NETWORKS:
        ledger.once({"part": "speed", "variant": name}, partial(time_federate, name, **form), alone=True)
    ledger.once({"part": "workers", "variant": ON_WORKERS}, partial(time_workers, **form), alone=True)
    for seed in seeds:
        ledger.once({"part": "accuracy", "variant": "by_hand", "seed": seed}, partial(compare_accuracy, seed))
    rows = ledger.everything()
    finish("own_networks", options, seeds, rows, [*_list_targets(rows), *_list_unconverted_targets(rows)], _LIBRARIES)


if __name__ == "__main__":
    main()
