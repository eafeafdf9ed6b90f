"""Times a round of `federate` with its defaults for users' own networks, against a hand-written FedAvg loop.

The loop also runs with `torch.compile`, except with --quick or --no-compile. TORCHINDUCTOR_CACHE_DIR keeps its code.
All times are CPU times on one thread. One network is also trained on MNIST, which needs NEUROFED_DATA.
"""

from __future__ import annotations

import statistics
import sys
from collections.abc import Sequence
from functools import partial

import torch
from support.places import PEERS
from support.results import finish, must
from support.user_networks import FURTHER, NETWORKS

from benchmarks.own_networks.accuracy import compare_accuracy
from benchmarks.own_networks.speed import ON_WORKERS, time_federate, time_workers
from benchmarks.support.ledger import Ledger, Row, make_parser

_SEEDS = (0, 1, 2)
_LEAST_SPEEDS = {"recurrent": 4, "learned_beta": 4, "by_hand": 3, "step_norm": 2}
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


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--no-compile", action="store_true", help="leave out the compiled loop, which takes longest")
    options = parser.parse_args()
    form = {"quick": options.quick, "compiles": not (options.quick or options.no_compile)}
    sys.path.append(str(PEERS))
    torch.set_num_threads(1)
    ledger, seeds = Ledger.open(options.keep), () if options.quick else _SEEDS
    for name in _QUICK_NETWORKS if options.quick else NETWORKS:
        ledger.once({"part": "speed", "variant": name}, partial(time_federate, name, **form), alone=True)
    ledger.once({"part": "workers", "variant": ON_WORKERS}, partial(time_workers, **form), alone=True)
    for seed in seeds:
        ledger.once({"part": "accuracy", "variant": "by_hand", "seed": seed}, partial(compare_accuracy, seed))
    rows = ledger.everything()
    finish("own_networks", options, seeds, rows, _list_targets(rows), ("snntorch", "spikingjelly", "norse", "sinabs"))


if __name__ == "__main__":
    main()
