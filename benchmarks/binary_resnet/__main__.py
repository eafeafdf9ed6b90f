"""Five workers of twenty cores train a ResNet-18 on CIFAR-10 (JPEG): with binary spikes, integer spikes and ReLUs.

    step      the time of a binary training step, beside SpikingJelly's; one CPU minute
    preset    the preset `resnet18` as it is; about 25 CPU minutes
    counts    the preset `resnet18-counts`, and its ReLU twin, with three seeds; 90 CPU minutes
    default   `resnet18` from random weights; 25 CPU minutes
    long      `resnet18` for 23 rounds, with momentum on the aggregator; two CPU hours
    trials    settings for `large`: two rounds on a fifth of the images, without a test; 25 CPU minutes
    large     `resnet18-counts` and its ReLU twin on enlarged images; three CPU hours
    boards    `resnet18-counts` on real workers: with 200 images each, and the memory of a large one; 5 CPU minutes

All networks are the paper's whole ResNet-18, so `resnet18-counts` has `head=last-stage`. The suite's benchmark `skew`
has the preset's own network.

Each worker holds out a tenth of its images. They choose the round, and only that model is scored on the test images.
The runs use all cores, each on one. With `--keep FILE`, the data and the runs stay beside that file, and the same
command continues after the last round. With --quick, the images are digits and the network is narrow.
"""

from __future__ import annotations

import itertools
import os
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from importlib.util import find_spec
from pathlib import Path

import torch
from support import tiny_resnet18
from support.results import finish, must

from benchmarks.binary_resnet.boards import BOARD_MIB, try_boards
from benchmarks.binary_resnet.runs import BINARY, COUNTS, RELU, SEED, Federation, deal_images, unpack_cifar10
from benchmarks.binary_resnet.step import measure_step
from benchmarks.pretrained.federation import share_caches
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.support.ledger import Ledger, Row, in_parallel, make_parser, mean_of
from worker.memory import reuse_heap

VARIANTS = ("step", "preset", "counts", "default", "long", "trials", "large", "boards")
STEP, PRESET, WITH_COUNTS, DEFAULT, LONG, TRIALS, LARGE, BOARDS = VARIANTS
SEEDS = (0, 1, 2)
RANDOM_START = "binary, from random weights"
_LONG = {"rounds": "23"}
_LONG_MOMENTUM = 0.6
"""The mean of five updates has less noise than one, so the aggregator can take longer steps."""
_TRIAL = {"size": "48", "rounds": "2"}
_TRIAL_CHANGES: tuple[dict[str, str], ...] = (
    {},
    {"size": "64"},
    {"lr": "0.0015"},
    {"batch_size": "32"},
    {"augment": "false"},
)
_TRIAL_STRIDE = 5
_LARGE = {"size": "64", "lr": "0.0015", "rounds": "6"}
_PAPER_ACCURACY = 0.855
_WHOLE_NETWORK = {"head": "last-stage"}
_DEFAULT_CPU_S, _LONG_CPU_S = 30 * 60, 4 * 3600
Job = tuple[Row, Callable[[], Row]]


@dataclass(frozen=True, slots=True)
class Experiment:
    """The federations on one set of images."""

    photos: PhotoSet
    work: Path
    quick: bool

    def list_jobs(self) -> list[Job]:
        """The longest come first."""
        federations = {
            (LONG, BINARY, SEED): self._describe(BINARY, _LONG, _LONG_MOMENTUM),
            (LARGE, COUNTS, SEED): self._describe(COUNTS, _LARGE),
            (LARGE, RELU, SEED): self._describe(RELU, _LARGE),
            (PRESET, BINARY, SEED): self._describe(BINARY, {}),
            (DEFAULT, RANDOM_START, SEED): self._describe(BINARY, {"weights": "random"}),
        }
        for seed, network in itertools.product(SEEDS[:1] if self.quick else SEEDS, (COUNTS, RELU)):
            federations[WITH_COUNTS, network, seed] = replace(self._describe(network, {}), seed=seed)
        tests = [(_make_key(*key), partial(one.test, self.photos)) for key, one in federations.items()]
        boards = [] if self.quick else [(_make_key(BOARDS, COUNTS), partial(try_boards, self.photos, _WHOLE_NETWORK))]
        return [*tests, *self._list_trials(), *boards]

    def _list_trials(self) -> Iterator[Job]:
        parts = deal_images(self.photos, _TRIAL_STRIDE)
        for changes in _TRIAL_CHANGES:
            trial = replace(self._describe(COUNTS, _TRIAL | changes), parts=parts)
            yield _make_key(TRIALS, COUNTS) | {"changes": changes}, trial.validate

    def _describe(self, network: str, settings: Mapping[str, str], momentum: float = 0.0) -> Federation:
        settings = settings if network == BINARY else {**settings, **_WHOLE_NETWORK}
        if self.quick:
            weights = str(tiny_resnet18.write_tiny_resnet18(self.work))
            settings = {"weights": weights, **settings, "width": str(tiny_resnet18.WIDTH), "size": "8", "rounds": "1"}
        return Federation(network, settings, deal_images(self.photos), self.work, momentum)


def _make_key(variant: str, network: str, seed: int = SEED) -> Row:
    return {"variant": variant, "network": network, "seed": seed}


def run_variants(experiment: Experiment, variants: Sequence[str], keep: Path, network: str | None = None) -> None:
    """Measure the rows of these variants, or only those of one network."""
    jobs = [job for job in experiment.list_jobs() if job[0]["variant"] in variants]
    jobs = [job for job in jobs if network in (None, job[0]["network"])]
    if experiment.quick or len(jobs) < 2:  # other processes would take longer to start
        for job in jobs:
            Ledger.open(keep).once(*job, needed=True)
    else:
        in_parallel(keep, jobs)


def list_targets(ledger: Ledger) -> list[Row]:
    """The `must` rows."""
    step, default, long = (ledger.find(_make_key(variant, BINARY)) or {} for variant in (STEP, PRESET, LONG))
    return [
        must("speed of a training step over SpikingJelly's", step.get("speed_over_spikingjelly"), ">=", 1.3),
        must("the preset as it is, test accuracy", default.get("accuracy"), ">=", 0.62),
        must("the preset as it is, CPU s", default.get("run_cpu_s"), "<=", _DEFAULT_CPU_S),
        *_list_counts_targets(ledger.rows),
        *_list_study_targets(ledger),
        must("the long run, test accuracy", long.get("accuracy"), ">=", 0.8),
        must("the long run, CPU s", long.get("run_cpu_s"), "<=", _LONG_CPU_S),
    ]


def _average(rows: Sequence[Row], network: str, figure: str = "accuracy") -> float | None:
    return mean_of([row for row in rows if row["network"] == network], WITH_COUNTS, figure)


def _list_study_targets(ledger: Ledger) -> list[Row]:
    ours = _average(ledger.rows, COUNTS)
    twin = _average(ledger.rows, RELU)
    large = ledger.find(_make_key(LARGE, COUNTS)) or {}
    boards = ledger.find(_make_key(BOARDS, COUNTS)) or {}
    gap = None if ours is None or twin is None else 100 * (twin - ours)
    return [
        must("resnet18-counts, points behind its ReLU twin", gap, "<=", 1.5),
        must("resnet18-counts on enlarged images, test accuracy", large.get("accuracy"), ">=", _PAPER_ACCURACY),
        must("resnet18-counts on enlarged images, CPU s", large.get("run_cpu_s"), "<=", _LONG_CPU_S),
        must("resnet18-counts, a worker's peak memory, MiB", boards.get("worker_peak_mib"), "<=", BOARD_MIB),
    ]


def _list_counts_targets(rows: Sequence[Row]) -> list[Row]:
    """Those of the preset `resnet18-counts` as it is."""
    energy_j = _average(rows, COUNTS, "training_j_modelled")
    return [
        must("resnet18-counts, test accuracy", _average(rows, COUNTS), ">=", 0.78),
        must("resnet18-counts, modelled energy of the run, J", energy_j, "<=", 650),
    ]


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--only", nargs="*", choices=VARIANTS, help="measure only these, and report all kept rows")
    parser.add_argument("--network", choices=(BINARY, COUNTS, RELU, RANDOM_START), help="train only this one")
    options = parser.parse_args()
    variants = VARIANTS if options.only is None else options.only
    os.environ["OMP_NUM_THREADS"] = "1"  # for the processes of the runs
    torch.set_num_threads(1)
    reuse_heap()  # as in a worker, and for all contestants
    has_peer = find_spec("spikingjelly") is not None
    with tempfile.TemporaryDirectory() as temporary:
        keep = (options.keep or Path(temporary, "rows.json")).absolute()
        work = keep.with_suffix(".work")
        (work / "cache").mkdir(0o700, parents=True, exist_ok=True)
        share_caches(work / "cache")
        photos = PhotoSet.unpack("digits", work) if options.quick else unpack_cifar10(work)
        ledger = Ledger.open(keep)
        if STEP in variants and has_peer:
            ledger.once(_make_key(STEP, BINARY), partial(measure_step, photos, quick=options.quick), alone=True)
        elif STEP in variants:
            print("the step is not measured, because SpikingJelly is not installed: install the extra interop")
        run_variants(Experiment(photos, work, options.quick), variants, keep, options.network)
        rows = ledger.everything()
    finish("binary_resnet", options, SEEDS, rows, list_targets(ledger), ["spikingjelly"] if has_peer else [])


if __name__ == "__main__":
    main()
