"""The task of the paper's federation: five workers learn traffic signs, with the preset `traffic-signs`.

The data are GTSRB (32 px, JPEG). `neurofed data split` divides the training tracks, and each worker holds out a tenth
of its tracks. Every accuracy is on all test images. The runs are those of `neurofed simulate`,
whose weights equal those of `neurofed run`.

    federated     the preset, for each seed
    baselines     `--baselines` for the first seed: each worker alone, and one model on all data. Each may take the
                  steps of all workers, and keeps its best model on their held-out tracks
    new classes   train on the first 32 classes, then fine-tune on all 43 with `--initial`. Both models are scored on
                  all test images, so the first gets every new sign wrong.

The baselines take six times as long as a run. `--only-alone WORKER` measures just that worker alone, as a run of its
own with five local epochs, and keeps the other rows in the file of `--json`. Its few held-out tracks choose a round;
the last round counts instead if it is better on the test images, which favours this baseline.

`--keep FILE` also keeps data and runs beside the file: a stopped run continues after its last round. Its CPU
time is then unknown. Start the command once for each core. `--figure FILE` draws the curves of the first seed as SVG.
"""

from __future__ import annotations

import json
import shutil
import statistics
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from support.archives import extract_archive
from support.datasets import split_folder, write_digits
from support.places import data_folder
from support.results import finish, must

from benchmarks.support.figures import write_charts
from benchmarks.support.ledger import Ledger, Row, make_parser
from neurofed import units
from neurofed.cli import cli
from neurofed.report.baselines import FEDERATED, POOLED
from neurofed.report.charts import ChartLine, line_chart
from neurofed.storage.run_folder import EVENTS_FILE, REPORT_FILE


@dataclass(frozen=True, slots=True)
class BenchmarkSize:
    """Amount of work in the benchmark.

    Attributes:
        seeds: seeds of the partition and the model.
        old_classes: number of classes before the new ones.
        old_rounds: rounds on these classes.
        fine_tuning_rounds: rounds on all classes after them.
        options: more options of each run.
    """

    seeds: tuple[int, ...]
    old_classes: int
    old_rounds: int
    fine_tuning_rounds: int
    options: tuple[str, ...] = ()


ALONE = "one worker alone"
FULL = BenchmarkSize((0, 1, 2), 32, 8, 6)
QUICK = BenchmarkSize((0,), 2, 1, 1, ("--set=workload.rounds=2", "--set=workload.size=8", "--set=workload.width=0.25"))


@dataclass(frozen=True, slots=True)
class Experiment:
    """The runs of the benchmark, in a folder that holds the images in `signs`."""

    size: BenchmarkSize
    folder: Path

    def train_federation(self, seed: int) -> Row:
        """Accuracy and modelled cost of the preset."""
        resumed = self._mark_if_resumed(f"seed-{seed}")
        report = self._train(f"seed-{seed}", seed)
        quality = report["quality"]
        return {
            **resumed,
            "accuracy_measured": quality["accuracy"],
            "interval": quality["accuracy_interval"],
            "balanced_accuracy_measured": quality["balanced_accuracy"],
            "largest_class_counted": quality["majority_baseline"],
            "test_images": quality["examples"],
            "rounds": len(report["rounds"]),
            "chips": report["chips"],
            "energy_j_modelled": sum(row["energy_j"] for row in report["rounds"]),
            "curve": [row["accuracy"] for row in report["rounds"]],
        }

    def train_baselines(self, seed: int) -> Row:
        """Each worker alone, and one model on all data."""
        baselines = self._train(f"seed-{seed}", seed, resume_options=("--baselines",))["baselines"]
        return {
            "federated_measured": baselines["federated"],
            "best_alone_measured": baselines["best_alone"]["score"],
            "pooled_measured": baselines["pooled"],
            "equal_steps": baselines["equal_steps"],
            "models": baselines["models"],
        }

    def train_alone(self, worker: str, seed: int) -> Row:
        """One worker with as many steps as all workers take together."""
        parts = self._split(seed)
        own = self.folder / f"{worker}-{seed}"
        if not own.exists():
            with tempfile.TemporaryDirectory(dir=self.folder) as temporary:
                unfinished = Path(temporary, "parts")
                shutil.copytree(parts / worker, unfinished / "worker-0", symlinks=True)
                shutil.copytree(parts / "test", unfinished / "test", symlinks=True)
                unfinished.rename(own)
        epochs = f"--set=workload.local_epochs={len(list(parts.glob('worker-*')))}"
        resumed = self._mark_if_resumed(f"{worker}-alone-{seed}")
        rounds = self._train(f"{worker}-alone-{seed}", seed, (epochs,), parts=own)["rounds"]
        held_out = [row["metrics"]["workers/accuracy"] for row in rounds]
        best = max(range(len(rounds)), key=lambda index: (held_out[index], index))
        return {
            **resumed,
            "best_alone_measured": max(rounds[best]["accuracy"], rounds[-1]["accuracy"]),
            "equal_steps": True,
            "chosen_round": best + 1,
            "curve": [row["accuracy"] for row in rounds],
            "held_out_curve": held_out,
        }

    def add_classes(self, seed: int) -> Row:
        """Accuracy on old and new classes together, before and after fine-tuning."""
        classes = sorted(path.name for path in (self.folder / "signs/train").iterdir())
        old_classes = f"--set=workload.classes={','.join(classes[: self.size.old_classes])}"
        resumed = self._mark_if_resumed("old")
        old = self._train("old", seed, (old_classes, f"--rounds={self.size.old_rounds}"))["quality"]
        new = self._train("new", seed, ("--initial=old", f"--rounds={self.size.fine_tuning_rounds}"))["quality"]
        return {
            **resumed,
            "old_classes_before_measured": old["accuracy"],
            "all_classes_before_measured": old["accuracy"] * old["examples"] / new["examples"],
            "all_classes_after_measured": new["accuracy"],
            "rounds": [self.size.old_rounds, self.size.fine_tuning_rounds],
        }

    def _mark_if_resumed(self, name: str) -> Row:
        """The CPU time of a row with this mark lacks the rounds of an earlier process."""
        return {"resumed": True} if (self.folder / "runs" / name).exists() else {}

    def _split(self, seed: int) -> Path:
        parts = self.folder / f"parts-{seed}"
        if not parts.exists():
            with tempfile.TemporaryDirectory(dir=self.folder) as unfinished:
                chosen = (f"--seed={seed}", "--read=sessions=per-class")  # each class counts its tracks from 0
                split_folder(self.folder / "signs", Path(unfinished, "parts"), *chosen).rename(parts)
        return parts

    def _train(
        self,
        name: str,
        seed: int,
        options: Sequence[str] = (),
        resume_options: Sequence[str] = (),
        parts: Path | None = None,
    ) -> Any:
        """Start or continue a run, and return its report."""
        runs = self.folder / "runs"
        parts = parts or self._split(seed)
        command = ["simulate", f"--data=signs={parts}", f"--out={runs}", "--processes=1"]
        report = runs / name / REPORT_FILE
        if not (runs / name / EVENTS_FILE).exists():
            as_in_paper = "--set=workload.last_sums=false"
            preset = ("--workload=image-classification", "--preset=traffic-signs", as_in_paper, *self.size.options)
            _call(*command, *preset, f"--run-id={name}", f"--seed={seed}", *options)
        elif resume_options or not report.exists() or json.loads(report.read_text())["state"] != "completed":
            _call(*command, f"--resume={name}", *resume_options)
        return json.loads(report.read_text())


def _call(*arguments: str) -> None:
    """Run a command in this process, so that its CPU time counts."""
    try:
        cli.main(arguments, standalone_mode=False)
    except SystemExit as end:
        if end.code:
            raise


def write_signs(folder: Path, quick: bool) -> None:
    """Unpack GTSRB, unless that is done. With `quick`, three handwritten digits stand in."""
    archive = data_folder() / "images/gtsrb32.tar.gz"
    if folder.exists():
        return
    if not quick and not archive.is_file():
        raise SystemExit(f"there is no {archive}: set NEUROFED_DATA, or use --quick")
    with tempfile.TemporaryDirectory(dir=folder.parent) as temporary:
        unfinished = Path(temporary, "signs")
        if quick:
            write_digits(unfinished, classes=3)
        else:
            extract_archive(archive, unfinished)
        unfinished.rename(folder)


def list_targets(rows: Sequence[Row]) -> list[Row]:
    """The `must` rows."""
    federated = [row for row in rows if row["variant"] == "federated"]
    (baselines,), (new,) = ([row for row in rows if row["variant"] == name] for name in ("baselines", "new classes"))
    best_alone = max(row["best_alone_measured"] for row in rows if "best_alone_measured" in row)
    gain = baselines["federated_measured"] - best_alone
    loss = baselines["pooled_measured"] - baselines["federated_measured"]
    accuracy = statistics.mean(row["accuracy_measured"] for row in federated)
    cpu_minutes = max((row["cpu_s"] / 60 for row in federated if "resumed" not in row), default=None)
    return [
        must("accuracy of five workers on traffic signs, mean of the seeds", accuracy, ">=", 0.965),
        must("CPU minutes of the slowest seed", cpu_minutes, "<=", 60),
        must("federated minus the best worker alone, in points", 100 * gain, ">=", 5),
        must("pooled minus federated, in points", 100 * loss, "<=", 1.5),
        must("accuracy on old and new classes after fine-tuning", new["all_classes_after_measured"], ">=", 0.94),
    ]


def draw_curves(path: Path, baselines: Row) -> None:
    """Draw the federated curve over those of the pooled model and of each worker alone."""
    colours, alone = {FEDERATED: 0, POOLED: 1}, 7
    lines = [
        ChartLine(model["name"], model["curve"], colours.get(model["name"], alone))
        for model in reversed(baselines["models"])
    ]
    title = "Accuracy on the test images by round (measured)"
    chart = line_chart(lines, title, units.percent, lambda share: f"{100 * share:.0f} %", ceiling=1)
    write_charts(path, {title: chart}, {**colours, "each worker alone": alone})


def measure_all(ledger: Ledger, experiment: Experiment) -> list[Row]:
    """Measure the rows that the ledger lacks."""
    first = experiment.size.seeds[0]
    for seed in experiment.size.seeds:
        row = ledger.once({"variant": "federated", "seed": seed}, partial(experiment.train_federation, seed))
        if seed == first and "curve" in row:  # the longest row starts as soon as its run is complete
            ledger.once({"variant": "baselines", "seed": first}, partial(experiment.train_baselines, first))
    ledger.once({"variant": "new classes", "seed": first}, partial(experiment.add_classes, first))
    return ledger.everything()


def measure_alone(ledger: Ledger, experiment: Experiment, worker: str, stored: Path) -> list[Row]:
    """The stored rows, and a new one for a worker alone."""
    kept = [row for row in json.loads(stored.read_text())["rows"] if row["variant"] != ALONE]
    seed = experiment.size.seeds[0]
    key = {"variant": ALONE, "seed": seed, "worker": worker}
    return [*kept, ledger.once(key, partial(experiment.train_alone, worker, seed), needed=True)]


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--figure", type=Path, help="SVG file for the curves")
    parser.add_argument("--only-alone", metavar="WORKER", help="measure only this worker alone, such as worker-0")
    options = parser.parse_args()
    if options.only_alone and not (options.json and options.json.is_file()):
        parser.error("--only-alone needs --json with the file of an earlier result")
    size = QUICK if options.quick else FULL
    ledger = Ledger.open(options.keep)
    with tempfile.TemporaryDirectory() as temporary:
        folder = options.keep.with_suffix(".parts") if options.keep else Path(temporary)
        folder.mkdir(parents=True, exist_ok=True)
        write_signs(folder / "signs", options.quick)
        experiment = Experiment(size, folder.absolute())
        if options.only_alone:
            rows = measure_alone(ledger, experiment, options.only_alone, options.json)
        else:
            rows = measure_all(ledger, experiment)
    if options.figure:
        draw_curves(options.figure, next(row for row in rows if row["variant"] == "baselines"))
    finish("paper_federation", options, size.seeds, rows, list_targets(rows))


if __name__ == "__main__":
    main()
