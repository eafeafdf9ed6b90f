"""What does `neurofed run --workload super-resolution` gain over the shipped network, and where does it lose?

The run's own test pages also choose its model. So it is also scored on other pages of its font, on pages in six fonts
that it has not seen, and on three photos. The CPU time is that of all its processes.

python -m benchmarks.pictures.default_run [--quick] [--json FILE] [--keep FILE]
"""

from __future__ import annotations

import sys
import tempfile
from functools import partial
from pathlib import Path

import torch
from support.results import finish, must

import neurofed
from benchmarks.pictures import domains
from benchmarks.pictures.pretrained import read_pairs, score_pairs
from benchmarks.support.commands import time_command
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of, summarise
from workloads.super_resolution.common.base_task import PSNR
from workloads.super_resolution.integer.model import IntegerUpscaler
from workloads.super_resolution.loading import load_network
from workloads.super_resolution.photos.images import iter_package_photos
from workloads.super_resolution.photos.pages import generate_page
from workloads.super_resolution.photos.pairs import ImagePair
from workloads.super_resolution.photos.patches import downsample_bicubic
from workloads.super_resolution.settings import FAST_NETWORKS

_VARIANT, _OTHER_SEED = "the default run", 1000


def list_test_sets(work: Path) -> dict[str, list[ImagePair]]:
    """Pairs that no run has seen, by name."""
    domains.write_text(work / "text")
    pages = [generate_page(_OTHER_SEED, index, 192) for index in range(16)]
    photos = [photo[: len(photo) // 4 * 4, : photo.shape[1] // 4 * 4] for _, photo in iter_package_photos("test")]
    return {
        "other_pages": [ImagePair(page, downsample_bicubic(page)) for page in pages],
        "other_fonts": read_pairs(work / "text" / "test"),
        "photos": [ImagePair(photo, downsample_bicubic(photo)) for photo in photos],
    }


def measure(work: Path, sets: dict[str, list[ImagePair]], seed: int, quick: bool) -> Row:
    """The gains of a run's model over the shipped network, in dB."""
    command = [sys.executable, "-m", "neurofed", "run", "--workload", "super-resolution", "--seed", str(seed)]
    command += ["--rounds", "1", "--workers", "2", "--local-steps", "2"] if quick else []
    cpu_s = time_command([*command, "--out", str(work), "--run-id", f"seed-{seed}"])
    run = neurofed.open_run(work / f"seed-{seed}")
    model, scores = run.model(), run.report["final"]["metrics"]
    assert isinstance(model, IntegerUpscaler)
    ours, shipped = model.build_enlarger(), load_network(FAST_NETWORKS[4]).build_enlarger()
    gains = {f"{name}_db": score_pairs(ours, pairs) - score_pairs(shipped, pairs) for name, pairs in sets.items()}
    return {"reported_db": scores[PSNR] - scores[f"{PSNR}/shipped"], **gains, "run_cpu_s": cpu_s}


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    torch.set_num_threads(1)
    ledger, seeds = Ledger.open(options.keep), (0,) if options.quick else (0, 1, 2)
    with tempfile.TemporaryDirectory() as temporary:
        work = Path(temporary)
        sets = list_test_sets(work)
        for seed in seeds:
            ledger.once({"variant": _VARIANT, "seed": seed}, partial(measure, work, sets, seed, options.quick))
    rows = ledger.everything()
    targets = [
        must("gain on other pages, dB", mean_of(rows, _VARIANT, "other_pages_db"), ">=", 0.3),
        must("CPU time of a run, s", mean_of(rows, _VARIANT, "run_cpu_s"), "<=", 300),
    ]
    finish("pictures.default_run", options, seeds, summarise(rows), targets)


if __name__ == "__main__":
    main()
