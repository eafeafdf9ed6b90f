"""Five workers train the preset `clip` of captioning on a subset of MSVD."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from support.results import must

from benchmarks.real_video.captioning import LEAST_CIDER, PRESET, compare_variants, unpack
from benchmarks.suite.preset_rows import repeat_rows
from benchmarks.support.ledger import Ledger, Row


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the targets."""
    variants = compare_variants(ledger, unpack(work, "clip", quick), seeds, {})
    del variants["quoted"]
    rows = [{"part": "captioning", **row} for row in variants.values()]
    return rows, [must("CIDEr-D", variants[PRESET]["cider"], ">=", LEAST_CIDER)]


if __name__ == "__main__":
    repeat_rows("captions", __doc__, "real_video", measure)
