"""Enlarging photos that nothing was trained or tuned on: the shipped networks at x4, and interpolation at x2.

`--photos` are the photos of Debian's mate-backgrounds (the folder nature) and lomiri-wallpapers-16.04. Each is reduced
to 512 pixels on its shorter side, and its middle 512 x 512 are used. `--train` is the folder of `python -m
workloads.super_resolution collect`. Without it, only the interpolation is measured, and the other rows in the file of
`--json` stay as they are. Set5 is in `NEUROFED_DATA`.

python -m benchmarks.pictures --photos FOLDER [--train FOLDER] [--quick] [--json FILE] [--keep FILE]
"""

from __future__ import annotations

import json
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import numpy as np
import torch
from PIL import Image, ImageOps
from support.places import data_folder
from support.results import finish, must

from benchmarks.pictures import interpolating, upscaling
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of, subtract, summarise
from workloads.super_resolution.photos import images
from workloads.super_resolution.photos.patch_dataset import PatchDataset


def check_targets(rows: Sequence[Row]) -> list[Row]:
    """The targets."""
    teacher, one_step, spiking = (mean_of(rows, name, "Set5 psnr-db") for name in upscaling.TARGET_NETWORKS)
    ours = partial(mean_of, rows, "x2, ours")
    lost_db = subtract(mean_of(rows, "x2, thorough, without the blend", "mean_gain_db"), ours("mean_gain_db"))
    return [
        must("teacher, Set5 x4, dB", teacher, ">=", 30.9),
        must("training of the teacher, CPU min", mean_of(rows, "training", "teacher_cpu_min"), "<=", 240),
        must("teacher minus one-step student, dB", subtract(teacher, one_step), "<=", 0.2),
        must("teacher minus spiking student, dB", subtract(teacher, spiking), "<=", 0.5),
        must("interpolation x2, mean gain over bicubic, dB", ours("mean_gain_db"), ">=", 1.0),
        must("interpolation x2, worst image, dB", ours("least_gain_db"), ">=", -0.05),
        must("interpolation to 512x512, slowest image, CPU s", ours("most_cpu_s"), "<=", 8),
        must("thorough interpolation minus the default, dB", lost_db, "<=", 0.1),
    ]


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__)
    options.add_argument("--photos", type=Path, required=True, help="folder of the photos for the test")
    options.add_argument("--train", type=Path, help="folder of the pictures for training")
    given = options.parse_args()
    torch.set_num_threads(1)
    ledger, size = Ledger.open(given.keep), (48, 48) if given.quick else (512, 512)
    sets = {
        "photos": [
            np.asarray(ImageOps.fit(Image.fromarray(p), size)) for p in images.iter_folder_recursively(given.photos)
        ]
    }
    set5 = data_folder() / "sr" / "Set5"
    if set5.is_dir() and not given.quick:
        sets["Set5"] = list(images.iter_folder_recursively(set5))
    for name, method in interpolating.METHODS.items():
        ledger.once({"variant": f"x2, {name}", "seed": 0}, partial(interpolating.measure_gains, method, sets["photos"]))
    if given.train:
        with tempfile.TemporaryDirectory() as folder:
            album = PatchDataset(images.iter_folder_recursively(given.train), 32 if given.quick else 96, Path(folder))
            upscaling.measure(ledger, sets, album, given.quick)
    large = partial(interpolating.time_large_image, sets["photos"], 2 if given.quick else 8)
    ledger.once({"variant": "x2 of a large picture", "seed": 0}, large, alone=True)
    rows = summarise(ledger.everything())
    if not given.train and given.json and given.json.exists():
        measured = {row["variant"] for row in rows}
        rows += [row for row in json.loads(given.json.read_text())["rows"] if row["variant"] not in measured]
    finish("pictures", given, upscaling.SEEDS, rows, check_targets(rows))


if __name__ == "__main__":
    main()
