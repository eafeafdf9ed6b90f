"""One worker's whole round of `fedsnn-cifar10`: does it fit on a board with 1 GB?

VGG-9 with all its channels trains on 5000 images: 5 passes, 20 time steps. This takes about an hour on one core.
The worker is a process on this machine. Unlike the preset it has `micro_batch=4`, without which it does not fit.
Images are CIFAR-10 (JPEG) of NEUROFED_DATA; with --quick they are digits, and the network is tiny.
"""

from __future__ import annotations

import tempfile
from pathlib import Path

from benchmarks.published.training import FEDSNN, QUICK, Training, cifar10, measure_worker
from benchmarks.support.common import finish, make_parser, must
from benchmarks.support.datasets import write_digits


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        settings = {"folder": write_digits(folder, 3), **QUICK} if options.quick else cifar10(folder, 5000, 1000)
        run = Training(FEDSNN, {**settings, "micro_batch": 4})
        row = {"variant": "VGG-9, micro_batch=4", **measure_worker(run, scores=["accuracy"])}
    aim = must("worker, VGG-9, micro_batch=4, whole round: peak memory, MiB", row["peak_mib"], "<=", 800)
    finish("published_board", options, [run.seed], [row], [aim])


if __name__ == "__main__":
    main()
