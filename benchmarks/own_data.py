"""Workers that train on their own folders: accuracy, memory, bytes, and what it takes to read the files.

    own folders     CIFAR-10 (JPEG): a part of its training images, divided into a folder for each worker
    common folder   the same images in one folder that all workers have; each uses its numbered part
    few classes     scikit-learn's digits 0 to 7, three workers with three classes each
    recordings      N-MNIST, three workers with folders of different recordings
    media           generated 1080p clips, long clips and large PNG files, see `benchmarks.support.media`
    time ranges     weizmann9 as one recording a person, and long recordings, see `benchmarks.support.time_ranges`

The first four use `neurofed run`. Accuracy is that of the last global model on test images that no
worker has. Some rows say that it is on images that the workers hold out. Without the data in NEUROFED_DATA, and with
--quick, all images are digits, and there are no recordings. The first four take a quarter of an hour of CPU time;
--keep-training FILE takes them from earlier results, marked with their commit.
"""

from __future__ import annotations

import json
import os
import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from benchmarks.main_job import train
from benchmarks.support.common import finish, make_parser, must
from benchmarks.support.datasets import cifar10_archive, nmnist_folds, split_folder, write_cifar10, write_digits
from benchmarks.support.folder_check import measure_check
from benchmarks.support.media import Row, measure_media
from benchmarks.support.time_ranges import measure_time_ranges
from neurofed.client import AggregatorClient
from neurofed.events.summary import is_over
from neurofed.local_fleet import LocalData, LocalFleet
from neurofed.options.spec import default_spec
from neurofed.storage.run_folder import REPORT_FILE
from neurofed.v1.control_pb2 import RunSpec
from workloads.own_data import Layout, list_examples

SEEDS = (0, 1, 2)
WORKERS, IMAGES_PER_WORKER, ROUNDS = 5, 1000, 6
"""Number of workers, of images for each, and of rounds."""
_LISTED_FILES = 20_000
_IMAGES = ("--workload", "image-classification")
_MIB = 1 << 20
_TRAINING_TARGETS = 5
"""The targets of `measure_training` come first in the results."""


def accuracy_rows(folder: Path, images: Path, seeds: tuple[int, ...], *options: str) -> Iterator[dict[str, Any]]:
    """Train on the same images as the workers' own folders and as parts of a common folder, in turn."""
    for seed in seeds:
        parts = split_folder(images, folder / f"parts-{seed}", "--workers", str(WORKERS), "--seed", str(seed))
        common = (*_IMAGES, *options, "--seed", str(seed))
        ways = {
            "own folders": ("--data", f"photos={parts}"),
            "common folder": ("--set", "workload.data=folder", "--set", f"workload.folder={images}"),
        }
        for way, chosen in ways.items():
            report = train(folder / "runs", *common, *chosen)
            yield {
                "way": way,
                "images": images.name,
                "seed": seed,
                "rounds": len(report["rounds"]),
                "accuracy": report["final"]["accuracy"],
                "accuracy_held_out": report["final"]["metrics"].get("workers/accuracy"),
                "models_down": _models_down(report),
            }


def _models_down(report: dict[str, Any]) -> float:
    """Number of models that a worker gets per round. The first round is left out, because it has one more."""
    later: list[float] = [
        row["bytes_down"] / report["model_bytes"] / len(row["workers"]) for row in report["rounds"][1:]
    ]
    return statistics.median(later)


def train_on_few_classes(folder: Path, seed: int, rounds: int) -> dict[str, Any]:
    """Three workers with three of eight classes each, trained with SCAFFOLD."""
    images, parts = write_digits(folder / "eight", 8), folder / "few"
    for worker, classes in enumerate(("012", "345", "567")):
        for name in classes:
            for path in sorted((images / "train" / name).iterdir()):
                if name != "5" or int(path.stem) % 2 == worker % 2:  # two workers share the images of the digit 5
                    target = parts / f"worker-{worker}" / name / path.name
                    target.parent.mkdir(parents=True, exist_ok=True)
                    target.hardlink_to(path)
    chosen = ("--workers", "3", "--rounds", str(rounds), "--strategy", "scaffold", "--data", f"digits={parts}")
    report = train(folder / "runs", *_IMAGES, *chosen, "--seed", str(seed))
    return {
        "way": "few classes, scaffold",
        "images": "digits",
        "seed": seed,
        "rounds": rounds,
        "accuracy_held_out": report["final"]["metrics"]["workers/accuracy"],
        "least_worker": report["final"]["metrics"]["workers/accuracy/least"],
    }


def count_used_recordings(folder: Path, source: Path) -> dict[str, Any]:
    """Three workers with 70, 70 and 60 different recordings of N-MNIST. Counts how many of them are used."""
    for index, path in enumerate(sorted(source.glob("*/*"))[::4][:200]):
        target = folder / "boards" / f"worker-{min(index // 70, 2)}" / path.parent.name / path.name
        target.parent.mkdir(parents=True, exist_ok=True)
        target.hardlink_to(path)
    chosen = ("--workload", "tclsta", "--preset", "tiny", "--workers", "3", "--rounds", "1")
    report = train(folder / "runs", *chosen, "--data", f"events={folder / 'boards'}")
    parts = report["rounds"][0]["workers"]
    used = sum(part["metrics"]["own/examples"] + part["held_out"] - part["metrics"]["own/unreadable"] for part in parts)
    return {"way": "recordings", "images": "N-MNIST", "seed": 0, "rounds": 1, "recordings": 200, "used": int(used)}


def worker_mib(folder: Path, images: Path, each: int) -> float:
    """Peak memory of a worker with 1000 images of 32x32 pixels, five passes, and 20 time steps."""
    parts = split_folder(images, folder / "one", "--workers", str(WORKERS))
    run = default_spec()
    run.workload, run.data, run.workers, run.rounds = "image-classification", "photos", 1, 1
    run.settings.update({"steps": "20", "local_epochs": "5" if each == IMAGES_PER_WORKER else "1", "size": "32"})
    return worker_usage(folder, run, LocalData("photos", parts))[0]


def worker_usage(folder: Path, run: RunSpec, data: LocalData | None = None) -> tuple[float, float]:
    """Peak memory in MiB and CPU seconds of the only worker of a run."""
    with (
        LocalFleet("127.0.0.1:0", folder / "runs", folder / "logs", ("core20_28nm",), data=data) as fleet,
        AggregatorClient(fleet.address) as client,
    ):
        name = client.submit(run)
        while not is_over(next(entry.state for entry in client.runs() if entry.run_id == name)):
            time.sleep(0.5)
        status, stat = (Path(f"/proc/{fleet.workers[0]}/{file}").read_text() for file in ("status", "stat"))
    report = json.loads((folder / "runs" / name / REPORT_FILE).read_text())
    if report["exit_code"]:
        raise RuntimeError(f"the run failed: {report['reason']}")
    ticks = sum(map(int, stat.rpartition(")")[2].split()[11:13]))
    return int(status.partition("VmHWM:")[2].split()[0]) / 1024, ticks / os.sysconf("SC_CLK_TCK")


def listing_cpu_s(folder: Path) -> float:
    """CPU time to list 20,000 files in 20 classes: the smallest of three measurements."""
    for index in range(_LISTED_FILES):
        path = folder / "many" / f"class-{index % 20}" / f"{index:05}.jpg"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"0")
    times = []
    for _ in range(3):
        began_s = time.process_time()
        assert len(list_examples(folder / "many", Layout(("images",)))) == _LISTED_FILES
        times.append(time.process_time() - began_s)
    return min(times)


def measure_training(*, quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and targets that need whole runs."""
    archive = cifar10_archive()
    full = not quick and archive.is_file()
    seeds, each = (SEEDS, IMAGES_PER_WORKER) if full else (SEEDS[:1], 0)
    chosen = ("--rounds", str(ROUNDS)) if full else ("--preset", "tiny")
    with tempfile.TemporaryDirectory() as name, nmnist_folds() as folds:
        folder = Path(name)
        images = (
            write_cifar10(archive, folder / "CIFAR-10", WORKERS * IMAGES_PER_WORKER // 10)
            if full
            else write_digits(folder / "digits")
        )
        rows = list(accuracy_rows(folder, images, seeds, *chosen))
        few = [train_on_few_classes(folder / f"few-{seed}", seed, 8 if full else 2) for seed in seeds]
        used = count_used_recordings(folder, folds[0] / "Train") if full and folds else None
        memory_mib = worker_mib(folder, images, each)
    own, common = ([row["accuracy"] for row in rows if row["way"] == way] for way in ("own folders", "common folder"))
    spread = max(max(own) - min(own), max(common) - min(common))
    musts = [
        must(
            "own folders minus common folder, mean accuracy",
            abs(statistics.mean(own) - statistics.mean(common)),
            "<=",
            spread,
        ),
        must(
            "3 of 8 classes each, scaffold, held-out images",
            statistics.mean(r["accuracy_held_out"] for r in few),
            ">=",
            0.7,
        ),
        must("recordings used of 200 on three workers", used["used"] if used else None, "==", 200.0),
        must(
            "models sent to a worker in a round with evaluation",
            max(r["models_down"] for r in rows if r["way"] == "own folders"),
            "<=",
            1.05,
        ),
        must("worker's memory, 1000 images, 5 passes, T = 20, MiB", memory_mib, "<=", 400.0),
    ]
    return [*rows, *few, *([used] if used else [])], musts


def load_training(path: Path) -> tuple[list[Row], list[Row]]:
    """The result of `measure_training` from a file. Rows and targets name the commit at which they were measured."""
    earlier = json.loads(path.read_text())
    rows = [{"commit": earlier["commit"], **row} for row in earlier["rows"] if "way" in row]
    mark = f" (at commit {rows[0]['commit']})"
    targets = earlier["must"][:_TRAINING_TARGETS]
    return rows, [{**target, "name": target["name"].removesuffix(mark) + mark} for target in targets]


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--keep-training", type=Path, metavar="FILE", help="take accuracies from these results")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        os.environ["NEUROFED_EXAMPLE_CACHE"] = name
        kept = options.keep_training
        rows, musts = load_training(kept) if kept else measure_training(quick=options.quick)
        musts.append(must("20,000 files listed, CPU s", listing_cpu_s(folder), "<=", 0.5))
        media_rows, media_musts = measure_media(folder, quick=options.quick)
        check_rows, check_musts = measure_check(folder, quick=options.quick)
        range_rows, range_musts = measure_time_ranges(folder, SEEDS, quick=options.quick)
        rows += media_rows + check_rows + range_rows
        musts += media_musts + check_musts + range_musts
    seeds = sorted({row["seed"] for row in rows if "way" in row})
    finish("own_data", options, seeds, rows, musts, packages=("av", "pillow"))


if __name__ == "__main__":
    main()
