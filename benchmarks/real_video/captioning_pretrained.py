"""OA-BTG on msvd514 with the preset `pretrained`. The method is that of `captioning`."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from support.results import must

from benchmarks.real_video.captioning import NEAREST, ONE_BRANCH, PRESET, compare_variants, unpack
from benchmarks.support.ledger import Ledger, Row


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the targets."""
    rows = compare_variants(ledger, unpack(work, "pretrained", quick), seeds, {} if quick else ONE_BRANCH)
    preset = rows[PRESET]
    return list(rows.values()), [
        must("msvd514: CIDEr-D", preset["cider"], ">=", 0.55),
        must("msvd514: CIDEr-D above the 5 nearest clips", rows[NEAREST]["gain"], ">=", 0.0),
        must(
            "msvd514: a run with its features, CPU min", (preset["run_cpu_s"] + preset["features_cpu_s"]) / 60, "<=", 30
        ),
    ]
