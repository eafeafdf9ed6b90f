"""Reading a folder of 20,000 files, against version 0.9, and the time until a worker notices a new file."""

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
from support.results import finish, must, parse_arguments

from benchmarks.support.ledger import Row
from benchmarks.support.versions import ROOT, unpack_commit
from worker.data.offers import FolderWatch

_RELEASE = "27386827"
_TIMER = """
import json, sys, time
from pathlib import Path
from workloads.data.private.listing import Layout, read_folder
times_s = []
for _ in range(3):
    started_s = time.process_time()
    read_folder(Path(sys.argv[1]), Layout(("images",)))
    times_s.append(time.process_time() - started_s)
print(json.dumps([times_s[0], min(times_s[1:])]))
"""
"""The first reading hashes the files. Later ones know their digests."""


def _write_folder(folder: Path, files: int, *, has_table: bool) -> Path:
    """The sizes are like those of small JPEG files, so most files share theirs with another."""
    rng = np.random.default_rng(0)
    names = [f"{'images' if has_table else f'class{n % 10}'}/photo{n}.jpg" for n in range(files)]
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(rng.bytes(int(rng.integers(1000, 4000))))
    if has_table:
        rows = "".join(f"{name},class{n % 10},person{n // 50}\n" for n, name in enumerate(names))
        (folder / "labels.csv").write_text(f"file,label,group\n{rows}")
    return folder


def _time_reading(source: Path, folder: Path) -> list[float]:
    environment = os.environ | {"PYTHONPATH": str(source)}
    times_s: list[float] = json.loads(
        subprocess.check_output([sys.executable, "-c", _TIMER, folder], cwd=source, env=environment)
    )
    return times_s


def _compare(release: Path, folder: Path, turns: int) -> Row:
    pairs = [(_time_reading(ROOT, folder), _time_reading(release, folder)) for _ in range(turns)]
    return {
        "reading": folder.name,
        "first_cpu_s": statistics.median(ours[0] for ours, _ in pairs),
        "cpu_s": statistics.median(ours[1] for ours, _ in pairs),
        "earlier_cpu_s": statistics.median(earlier[1] for _, earlier in pairs),
        "ratio": statistics.median(ours[1] / earlier[1] for ours, earlier in pairs),
    }


def _wait_for_new_file(folder: Path) -> float | None:
    """The file comes just after a scan, which is the worst time."""
    watch = FolderWatch({"own": folder})
    watch.start()
    before = watch.offers[0].examples
    (folder / "images/new.jpg").write_text("new")
    with (folder / "labels.csv").open("a") as table:
        table.write("images/new.jpg,class0,person0\n")
    started_s = time.monotonic()
    while (waited_s := time.monotonic() - started_s) < 120:
        if watch.offers[0].examples > before:
            return waited_s
        time.sleep(0.2)
    return None


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    files, turns = (500, 1) if options.quick else (20_000, 2)
    with tempfile.TemporaryDirectory() as work:
        release = unpack_commit(_RELEASE, Path(work))
        classes = _write_folder(Path(work, "class folders"), files, has_table=False)
        table = _write_folder(Path(work, "a table"), files, has_table=True)
        rows = [_compare(release, folder, turns) for folder in (classes, table)]
        targets = [must(f"{row['reading']}: CPU time over 0.9", row["ratio"], "<=", 1) for row in rows]
        targets.append(must("seconds until a worker offers a new file", _wait_for_new_file(table), "<=", 60))
        finish("folder_reading", options, [0], rows, targets)


if __name__ == "__main__":
    main()
