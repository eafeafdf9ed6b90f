"""Five workers train the preset `perceptual` on a real camera's pairs. With --quick, nothing is measured."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from support.esrgan_source import find_weights
from support.results import must

from benchmarks.pictures.judges import Judges
from benchmarks.pictures.perceptual import FEDERATED, MOST_LPIPS, federate, write_parts
from benchmarks.suite.preset_rows import repeat_rows
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of, summarise

_JUDGES = Path(sys.prefix, "judges")


def measure(
    ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool, judges: Path = _JUDGES
) -> tuple[list[Row], list[Row]]:
    """The rows and the targets."""
    if quick:
        return [], []
    if not judges.is_dir():
        raise SystemExit(f"there is no {judges} with the weights of LPIPS and DISTS: run `make .venv/judges/installed`")
    write_parts(work / "parts")
    train = partial(federate, Judges(judges), work, find_weights(work, quick=False))
    variant = f"camera, {FEDERATED}"
    rows = [ledger.once({"variant": variant, "seed": seed}, partial(train, seed), needed=True) for seed in seeds]
    return summarise(rows), [must("LPIPS", mean_of(rows, variant, "lpips"), "<=", MOST_LPIPS)]


if __name__ == "__main__":
    parser = make_parser(__doc__)
    parser.add_argument("--judges", type=Path, default=_JUDGES, help="folder with the weights of LPIPS and DISTS")
    options = parser.parse_args()
    repeat_rows("upscaling", __doc__, "pictures.perceptual", partial(measure, judges=options.judges), options)
