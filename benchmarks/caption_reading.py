"""The CPU time for reading 100,000 unchanged captions again, as each task of a worker does, against version 0.6."""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from support.results import finish, must, parse_arguments

from benchmarks.report.origins import RELEASES
from benchmarks.support.versions import ROOT, unpack_release

_CAPTIONS_PER_CLIP = 20  # as in MSR-VTT
_PROGRAM = """
import json, sys, time, timeit
from pathlib import Path
from worker.data.own_data import OwnFolder
from worker.state import StateStore
from workloads.data.captions import read_captions
from workloads.own_data import Layout, list_examples
from workloads.video_captioning.datasets import read_own_captions

folder, state = map(Path, sys.argv[1:])
layout = Layout(("clips",), False, True)
own, store = OwnFolder("clips", {"data-clips": str(folder)}), StateStore(state)
readers = {
    "read_captions": lambda: read_captions(folder, list_examples(folder, layout)),
    "a worker's task": lambda: read_own_captions(own.load_round(layout, store, "run", 1)),
}
times = {name: timeit.repeat(read, "gc.enable()", time.process_time, 10, 1) for name, read in readers.items()}
print(json.dumps([times, [sum(map(len, read().values())) for read in readers.values()]]))
"""


def _write_folder(folder: Path, captions: int) -> None:
    """No video is decoded, so the files need not be real."""
    folder.mkdir()
    clips = captions // _CAPTIONS_PER_CLIP
    for number in range(clips):
        (folder / f"video{number}.mp4").write_text(str(number))
    rows = (f"video{number % clips}.mp4,a man talks about car number {number} on a stage" for number in range(captions))
    (folder / "captions.csv").write_text("\n".join(["file,caption", *rows]))


def _time_readings(source: Path, folder: Path, captions: int) -> dict[str, float]:
    """The median CPU seconds of the readings after the first, for each way of reading."""
    with tempfile.TemporaryDirectory() as state:
        command = [sys.executable, "-c", _PROGRAM, str(folder), state]
        printed = subprocess.check_output(command, cwd=source, env=os.environ | {"PYTHONPATH": str(source)})
    times, counts = json.loads(printed)
    if set(counts) != {captions}:
        raise RuntimeError(f"expected {captions} captions from the code in {source}, got {counts}")
    return {name: statistics.median(seconds[1:]) for name, seconds in times.items()}


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    captions = 2000 if options.quick else 100_000
    with tempfile.TemporaryDirectory() as work:
        folder = Path(work, "clips")
        _write_folder(folder, captions)
        release = ROOT if options.quick else unpack_release(RELEASES["0.6"], Path(work))
        earlier = _time_readings(release, folder, captions)
        today = _time_readings(ROOT, folder, captions)
    rows = [{"reading": name, "cpu_s": today[name], "earlier_cpu_s": earlier[name]} for name in today]
    targets = [must(f"CPU time over version 0.6, {name}", today[name] / earlier[name], "<=", 2.0) for name in today]
    finish("caption_reading", options, [0], rows, targets)


if __name__ == "__main__":
    main()
