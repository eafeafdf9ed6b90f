"""Parts of the papers, each switched on and off in a case that is built for it.

A use is shown if the part gains with every seed, and its mean gain reaches the least one that matters.

python -m benchmarks.paper_parts [--quick] [--json FILE] [--keep FILE]
"""

from __future__ import annotations

import statistics
from functools import partial

import torch

from benchmarks.paper_parts import classification, pictures
from benchmarks.support.common import finish, must
from benchmarks.support.ledger import Ledger, make_parser, summarise

SEEDS = (10, 11, 12)
"""The cases were built with the seed 0."""
PARTS = {
    "spatial attention": (classification.spatial_attention, 0.01),
    "temporal attention": (classification.temporal_attention, 0.01),
    "learned fusion": (classification.learned_fusion, 0.01),
    "weighted encoding": (pictures.weighted_encoding, 0.05),
}
"""The case of each part, and the least gain that matters: in accuracy or dB."""


def main() -> None:
    """Run the benchmark."""
    given = make_parser(__doc__).parse_args()
    torch.set_num_threads(1)
    ledger, seeds = Ledger.open(given.keep), SEEDS[:1] if given.quick else SEEDS
    for name, (case, _) in PARTS.items():
        for seed in seeds:
            ledger.once({"variant": name, "seed": seed}, partial(case, seed, given.quick))
    rows = ledger.everything()
    table = summarise(rows)
    for line in table:
        gains = [row["with"] - row["without"] for row in rows if row["variant"] == line["variant"]]
        line |= {"gains": gains, "shown": min(gains) > 0 and statistics.mean(gains) >= PARTS[line["variant"]][1]}
    shown = must("parts whose use is shown", sum(line["shown"] for line in table), ">=", 3)
    finish("paper_parts", given, seeds, table, [shown])


if __name__ == "__main__":
    main()
