"""Trains the rows of a release's option pairs with that release and with this clone, and compares their weights.

    PYTHONPATH=tests python -m drills.same_weights [--release VERSION] [--folder FOLDER]

A row is equal if each update, each checkpoint and the final model have the same bits. A row that differs trains again
without the intended changes of `changes.py`, and must then be equal. With `--folder`, the drill resumes, and reuses
the records of the release. Each side takes about four CPU minutes. Needs a clone with its history.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from support.releases import COMMITS, ROOT, unpack_release
from support.results import Row, finish, make_parser, must

from drills.same_weights.changes import CHANGES, REFUSALS
from neurofed.revision import commit

Records = dict[str, dict[str, Any]]
_HERE = Path(__file__).parent


def _record(code: Path, folder: Path, without: Mapping[str, list[str]] | None) -> Records:
    """Train with the code in a folder. `without` has the rows and the changes to turn off; None is all rows."""
    folder.mkdir(exist_ok=True)
    order = {"rows": str(folder.parent / "rows.json"), "records": str(folder), "without": without}
    variables = {"SAME_WEIGHTS": json.dumps(order), "PYTHONPATH": str(code), "OMP_NUM_THREADS": "1"}
    command = [sys.executable, "-m", "pytest", "-q", str(_HERE.relative_to(ROOT) / "rows.py")]
    subprocess.run(command, cwd=code, env=os.environ | variables, check=True)
    records = {path.stem: json.loads(path.read_text()) for path in sorted(folder.glob("*.json"))}
    return {name: records[name] for name in without or records}


def _are_equal(old: Mapping[str, Any], new: Mapping[str, Any]) -> bool:
    """A rule's memory is left out, because it may gain entries. It shows in the next round's model."""

    def list_weights(record: Mapping[str, Any]) -> list[Any]:
        runs = record.get("runs", ())
        return [(run["updates"], [saved["model"] for saved in (*run["rounds"].values(), run["final"])]) for run in runs]

    return bool(list_weights(old)) and list_weights(old) == list_weights(new)


def _list_suspects(row: Mapping[str, str], record: Mapping[str, Any]) -> list[str]:
    notes = "\n".join(note for run in record.get("runs", ()) for note in run["notes"])
    return [name for name, change in CHANGES.items() if change.may_affect(row, notes)]


def _compare(release: str, folder: Path, chosen: Mapping[str, list[str]] | None) -> list[Row]:
    code = folder / "code"
    if not code.exists():
        code.mkdir(parents=True)
        unpack_release(release, code, "tests", "pyproject.toml")
    shutil.copytree(_HERE, code / _HERE.relative_to(ROOT), dirs_exist_ok=True)
    old = _record(code, folder / "release", chosen)
    new = _record(ROOT, folder / commit(), chosen)
    rows = json.loads((folder / "rows.json").read_text())

    verdicts = {name: "equal" for name in old if _are_equal(old[name], new[name])}
    for part, reason in REFUSALS.items():
        verdicts |= {name: f"refused: {reason}" for name in old if part in new[name].get("refused", "")}
    suspects = {name: _list_suspects(rows[name], new[name]) for name in old if name not in verdicts}
    again = _record(ROOT, folder / f"{commit()}-without", suspects) if suspects else {}
    for name, changes in suspects.items():
        if changes and _are_equal(old[name], again[name]):
            verdicts[name] = f"equal without {' and '.join(changes)}"
    return [{"row": name, "verdict": verdicts.get(name, "unexplained")} for name in old]


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--release", choices=COMMITS, default=list(COMMITS)[-1], help="default: the newest")
    parser.add_argument("--folder", type=Path, help="keep the records in this folder")
    options = parser.parse_args()
    chosen = {f"pairs.{number}": list[str]() for number in range(5)} if options.quick else None
    with tempfile.TemporaryDirectory() as temporary:
        rows = _compare(options.release, (options.folder or Path(temporary)).resolve() / options.release, chosen)
    counts = Counter(row["verdict"] for row in rows)
    musts = [must("equal rows", counts["equal"], ">=", 1), must("unexplained rows", counts["unexplained"], "==", 0)]
    finish("same_weights", options, [], [*(row for row in rows if row["verdict"] != "equal"), counts], musts)


if __name__ == "__main__":
    main()
