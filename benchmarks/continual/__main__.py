"""Continual learning: recovery after a change, predictions during training, and a continual run with restarts.

With --quick, the runs are short, and their numbers mean nothing.
"""

from __future__ import annotations

import json
import sys
import tempfile
from pathlib import Path

from support.results import finish, format_value, make_parser

from benchmarks.continual import change, delay, standing

_PARTS = {"delay": delay.measure, "standing": standing.measure, "change": change.measure}


def main() -> None:
    """Run the benchmark."""
    arguments = make_parser(__doc__)
    arguments.add_argument(
        "--only", choices=_PARTS, help="measure only this part; --json keeps the other parts of its file"
    )
    options = arguments.parse_args()
    seeds, rows, musts = (0,) if options.quick else (0, 1, 2), [], []
    for name in [options.only] if options.only else _PARTS:
        with tempfile.TemporaryDirectory() as folder:
            found, targets = _PARTS[name](Path(folder), seeds, options.quick)
        rows += [{"part": name, **row} for row in found]
        musts += targets
        print(f"{name}: {[format_value(target['value']) for target in targets]}", file=sys.stderr)
    if options.only and options.json and Path(options.json).exists():
        earlier, measured = json.loads(Path(options.json).read_text()), {target["name"] for target in musts}
        rows = [{"commit": earlier["commit"], **row} for row in earlier["rows"] if row["part"] != options.only] + rows
        musts = [target for target in earlier["must"] if target["name"] not in measured] + musts
    finish("continual", options, seeds, rows, musts)


if __name__ == "__main__":
    main()
