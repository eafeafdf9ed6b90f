"""The command line of the benchmarks that fine-tune a network on special domains."""

from __future__ import annotations

import argparse

from benchmarks.support.ledger import make_parser


def parse_options(doc: str | None, *, has_baseline: bool = False) -> argparse.Namespace:
    """Parse the options of every long benchmark, and `--seeds`, `--validation` and `--set`."""
    options = make_parser(doc)
    options.add_argument("--seeds", type=int, default=3, help="number of seeds")
    options.add_argument("--validation", action="store_true", help="score on the validation images")
    options.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="change a setting")
    if has_baseline:
        options.add_argument("--only-alone", action="store_true", help="measure only the best worker alone")
    given = options.parse_args()
    if has_baseline and given.only_alone and not (given.json and given.json.exists()):
        options.error("--only-alone needs the other rows: name their file with --json")
    return given
