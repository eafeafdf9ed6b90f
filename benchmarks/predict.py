"""`neurofed predict` from the command to the answer: CPU time for one file, with the import of torch.

The models are those of short runs, because the time does not depend on what they have learned. The clip is as large and
as long as one of UCF101.
"""

from __future__ import annotations

import os
import resource
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

import numpy as np
from PIL import Image

from benchmarks.support.common import finish, must, parse_arguments

_FRAMES, _ROWS, _COLUMNS, _RATE = 180, 240, 320, 25
_WORKLOADS = {"picture": "image-classification", "clip": "tclsta"}


def _noise(rng: np.random.Generator) -> np.ndarray:
    """A picture with soft edges, which costs a decoder more than a plain one."""
    small = Image.fromarray(rng.integers(0, 256, (_ROWS // 8, _COLUMNS // 8, 3), dtype=np.uint8))
    return np.asarray(small.resize((_COLUMNS, _ROWS), Image.Resampling.BICUBIC))


def _write_video(path: Path) -> None:
    import av

    picture = _noise(np.random.default_rng(0))
    with av.open(str(path), "w") as container:
        stream = container.add_stream("mpeg4", rate=_RATE)
        stream.height, stream.width, stream.pix_fmt = _ROWS, _COLUMNS, "yuv420p"
        for index in range(_FRAMES):
            moved = np.ascontiguousarray(np.roll(picture, 2 * index, axis=1))
            container.mux(stream.encode(av.VideoFrame.from_ndarray(moved, format="rgb24")))
        container.mux(stream.encode())


def _cpu_s(*command: str, folder: Path) -> float:
    """CPU time of a command of ours, in seconds."""
    environment = {key: value for key, value in os.environ.items() if key != "PYTHONDONTWRITEBYTECODE"}
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(
        [sys.executable, "-m", "neurofed", *command], cwd=folder, check=True, capture_output=True, env=environment
    )
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    measured: dict[str, list[float]] = {kind: [] for kind in _WORKLOADS}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        files = {"picture": folder / "picture.jpg", "clip": folder / "clip.avi"}
        Image.fromarray(_noise(np.random.default_rng(0))).save(files["picture"])
        _write_video(files["clip"])
        for kind, workload in _WORKLOADS.items():
            chosen = ("--workload", workload, "--preset", "tiny", "--rounds", "1", "--run-id", kind)
            _cpu_s("simulate", *chosen, "--clients", "2", "--processes", "1", folder=folder)
        for _ in range(3 if options.quick else 15):
            for kind, file in files.items():
                measured[kind].append(_cpu_s("predict", str(file), "--run", kind, folder=folder))
    rows = [{"file": kind, "cpu_s": cpu_s} for kind, times in measured.items() for cpu_s in times]
    musts = [
        must(f"one {kind}, command to answer: median CPU s", statistics.median(times), "<=", 3.0)
        for kind, times in measured.items()
    ]
    finish("predict", options, [], rows, musts)


if __name__ == "__main__":
    main()
