"""Five workers of twenty cores train the binary ResNet-18 on CIFAR-10 (JPEG), beside the same network with ReLUs.

    step      the time of a training step, beside SpikingJelly's; one CPU minute
    preset    the preset as it is; about 20 CPU minutes
    trial     the preset, and the ReLU network, with each of `TRIALS`, without a test; about 2.5 CPU hours
    default   the preset from random weights, and the ReLU network with its best trial's settings
    long      each network with its best trial's settings, for as many rounds as the binary one has in four CPU hours

Each worker holds out a tenth of its images. They choose the settings and the round, and only that model is scored on
the test images. All rows have one seed. The runs use all cores, each on one. With `--keep FILE`, the data and the runs
stay beside that file, and the same command continues after the last round. With --quick, the images are digits and the
network is narrow.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from importlib.util import find_spec
from pathlib import Path

import torch

from benchmarks.binary_resnet.runs import BINARY, RELU, SEED, Federation, deal_images, unpack_cifar10
from benchmarks.binary_resnet.step import measure_step
from benchmarks.pretrained.federation import share_caches
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.support import tiny_resnet18
from benchmarks.support.common import finish, must
from benchmarks.support.ledger import Ledger, Row, in_parallel, make_parser
from worker.memory import reuse_heap

STEP, PRESET, TRIAL, DEFAULT, LONG = VARIANTS = ("step", "preset", "trial", "default", "long")
RANDOM_START = "binary, from random weights"
TRIALS: Mapping[str, Mapping[str, str]] = {
    "the preset": {},
    "twice the learning rate": {"lr": "0.004"},
    "half the learning rate": {"lr": "0.001"},
}
_DEFAULT_CPU_S, _LONG_CPU_S = 30 * 60, 4 * 3600
_BUDGET_SHARE = 0.92
"""The long run is planned for this share of its CPU time, because the machine's speed varies."""
Job = tuple[Row, Callable[[], Row]]


@dataclass(frozen=True, slots=True)
class Experiment:
    """The jobs of each variant. Later ones depend on the rows of the trials."""

    photos: PhotoSet
    work: Path
    quick: bool

    def list_preset_jobs(self) -> list[Job]:
        """The preset as it is. Its run is also the first trial."""
        return [(_make_key(PRESET, BINARY), partial(self._describe(BINARY, {}).test, self.photos))]

    def list_trials(self) -> list[Job]:
        """Both networks with each trial's settings."""
        return [
            ({**_make_key(TRIAL, network), "trial": name}, self._describe(network, TRIALS[name]).validate)
            for network in (BINARY, RELU)
            for name in list(TRIALS)[: 1 if self.quick else None]
        ]

    def list_default_jobs(self, trials: Sequence[Row]) -> list[Job]:
        """The runs of the preset's length. One of them is a finished trial, which is only scored."""
        federations = {
            RANDOM_START: self._describe(BINARY, {"weights": "random"}),
            RELU: self._describe(RELU, TRIALS[_find_best(trials, RELU)["trial"]]),
        }
        return [(_make_key(DEFAULT, name), partial(one.test, self.photos)) for name, one in federations.items()]

    def list_long_jobs(self, trials: Sequence[Row]) -> list[Job]:
        """Both networks for the same number of epochs."""
        best = _find_best(trials, BINARY)
        rounds = 2 if self.quick else int(_BUDGET_SHARE * _LONG_CPU_S * best["rounds"] / best["run_cpu_s"])
        jobs: list[Job] = []
        for network in (BINARY, RELU):
            settings = {**TRIALS[_find_best(trials, network)["trial"]], "rounds": str(rounds)}
            jobs.append((_make_key(LONG, network), partial(self._describe(network, settings).test, self.photos)))
        return jobs

    def _describe(self, network: str, settings: Mapping[str, str]) -> Federation:
        if self.quick:
            weights = str(tiny_resnet18.write_tiny_resnet18(self.work))
            settings = {"weights": weights, "width": str(tiny_resnet18.WIDTH), "size": "8", "rounds": "1", **settings}
        return Federation(network, settings, deal_images(self.photos), self.work)


def _make_key(variant: str, network: str) -> Row:
    return {"variant": variant, "network": network, "seed": SEED}


def _find_best(trials: Sequence[Row], network: str) -> Row:
    return max((row for row in trials if row["network"] == network), key=lambda row: row["held_out_accuracy"])


def run_variants(experiment: Experiment, variants: Sequence[str], keep: Path) -> None:
    """Measure the rows of these federations, and those of the trials if they need them."""

    def run_jobs(jobs: Sequence[Job]) -> list[Row]:
        if experiment.quick or len(jobs) < 2:  # other processes would take longer to start
            return [Ledger.open(keep).once(*job, needed=True) for job in jobs]
        return in_parallel(keep, jobs)

    trials = run_jobs(experiment.list_trials()) if {TRIAL, DEFAULT, LONG} & set(variants) else []
    jobs = experiment.list_long_jobs(trials) if LONG in variants else []  # the longest job begins first
    jobs += experiment.list_default_jobs(trials) if DEFAULT in variants else []
    jobs += experiment.list_preset_jobs() if PRESET in variants else []
    run_jobs(jobs)


def list_targets(ledger: Ledger) -> list[Row]:
    """The `must` rows."""
    step, default, long = (ledger.find(_make_key(variant, BINARY)) or {} for variant in (STEP, PRESET, LONG))
    return [
        must("speed of a training step over SpikingJelly's", step.get("speed_over_spikingjelly"), ">=", 1.3),
        must("the preset as it is, test accuracy", default.get("accuracy"), ">=", 0.62),
        must("the preset as it is, CPU s", default.get("run_cpu_s"), "<=", _DEFAULT_CPU_S),
        must("the long run, test accuracy", long.get("accuracy"), ">=", 0.8),
        must("the long run, CPU s", long.get("run_cpu_s"), "<=", _LONG_CPU_S),
    ]


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--only", nargs="*", choices=VARIANTS, help="measure only these, and report all kept rows")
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
        run_variants(Experiment(photos, work, options.quick), variants, keep)
        rows = ledger.everything()
    finish("binary_resnet", options, (SEED,), rows, list_targets(ledger), ["spikingjelly"] if has_peer else [])


if __name__ == "__main__":
    main()
