"""Reading a folder of 20,000 files, against version 0.9, and the time until a worker notices a new file."""

import io
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from subprocess import PIPE

import numpy as np
from PIL import Image
from support.results import finish, must, parse_arguments

from benchmarks.support.ledger import Row
from benchmarks.support.versions import ROOT, unpack_commit
from worker.data.offers import FolderWatch

_RELEASE = "27386827"
_TIMER = """
import sys, time
from pathlib import Path
from workloads.data.private.listing import Layout, read_folder
for line in sys.stdin:
    started_s = time.process_time()
    read_folder(Path(line.rstrip()), Layout(("images",)))
    print(time.process_time() - started_s, flush=True)
"""
"""Times a reading of each folder that it is told. The first reading hashes the files. Later ones know their digests."""
_MEMORY = Path("/dev/shm")  # noqa: S108  # it gets a private folder


def _write_folders(classes: Path, table: Path, files: int) -> None:
    """Both folders have links to the same small JPEG files. Most files share their size with another."""
    rng, image = np.random.default_rng(0), io.BytesIO()
    Image.new("RGB", (32, 32)).save(image, "JPEG")
    (table / "images").mkdir(parents=True)
    for n in range(files):
        path = classes / f"class{n % 10}/photo{n}.jpg"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(image.getvalue() + rng.bytes(int(rng.integers(500, 3500))))
        (table / "images" / path.name).hardlink_to(path)
    rows = "".join(f"images/photo{n}.jpg,class{n % 10},person{n // 50}\n" for n in range(files))
    (table / "labels.csv").write_text(f"file,label,group\n{rows}")


def _start_timer(source: Path) -> subprocess.Popen[str]:
    command, environment = [sys.executable, "-c", _TIMER], os.environ | {"PYTHONPATH": str(source)}
    return subprocess.Popen(command, cwd=source, env=environment, stdin=PIPE, stdout=PIPE, text=True)


def _time_reading(timer: subprocess.Popen[str], folder: Path) -> float:
    assert timer.stdin is not None
    assert timer.stdout is not None
    print(folder, file=timer.stdin, flush=True)
    return float(timer.stdout.readline())


def _compare(release: Path, folder: Path, turns: int) -> Row:
    """The two versions take turns, so that other work on the machine slows both alike."""
    with _start_timer(ROOT) as ours, _start_timer(release) as earlier:
        first, *pairs = [(_time_reading(ours, folder), _time_reading(earlier, folder)) for _ in range(1 + turns)]
    return {
        "reading": folder.name,
        "first_cpu_s": first[0],
        "cpu_s": statistics.median(ours_s for ours_s, _ in pairs),
        "earlier_cpu_s": statistics.median(earlier_s for _, earlier_s in pairs),
        "ratio": statistics.median(ours_s / earlier_s for ours_s, earlier_s in pairs),
    }


def _wait_for_new_file(folder: Path) -> float | None:
    """The file comes just after a scan, which is the worst time."""
    watch = FolderWatch({"own": folder})
    watch.start()
    before = watch.offers[0].examples
    Image.new("RGB", (32, 32)).save(folder / "images/new.jpg")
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
    files, turns = (500, 1) if options.quick else (20_000, 11)
    with tempfile.TemporaryDirectory(dir=_MEMORY if _MEMORY.is_dir() else None) as work:
        release = unpack_commit(_RELEASE, Path(work))
        classes, table = Path(work, "class folders"), Path(work, "a table")
        _write_folders(classes, table, files)
        rows = [_compare(release, folder, turns) for folder in (classes, table)]
        targets = [must(f"{row['reading']}: CPU time over 0.9", row["ratio"], "<=", 1) for row in rows]
        waited_s = _wait_for_new_file(table)
        targets.append(must(f"seconds until a worker with {files:,} rows notices a new file", waited_s, "<=", 60))
        finish("folder_reading", options, [0], rows, targets)


if __name__ == "__main__":
    main()
