"""Does the gain on the trajectories' steps harm the captions of MSVD? It trains one branch of `pretrained`."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from support.results import must

from benchmarks.real_video.captioning import summarise, train, unpack
from benchmarks.support.ledger import Ledger, Row

_VARIANT = "pretrained, forward branch"
_LEAST_CIDER = 0.538
"""Of the worst of three forward branches with the gain 1, in the rows of version 0.6."""


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the targets."""
    clips, runs = unpack(work, "pretrained", quick), []
    for seed in seeds:
        run = partial(train, clips, seed, {"order": "forward"}, work / "forward", trace=False)
        key = {"variant": f"captions, {_VARIANT}: with its movement gain", "seed": seed}
        runs.append(ledger.once(key, run, needed=True))
    row = summarise(_VARIANT, runs)
    return [row], [must(f"msvd514, {_VARIANT}: CIDEr-D with the movement gain", row["cider"], ">=", _LEAST_CIDER)]
