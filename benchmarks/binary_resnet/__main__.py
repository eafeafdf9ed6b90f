"""Five workers of twenty cores train the binary ResNet-18 on CIFAR-10 (JPEG), beside the same network with ReLUs.

    step      the time of a training step, beside SpikingJelly's; one CPU minute
    preset    the preset as it is; about 25 CPU minutes
    default   the preset from random weights, and the ReLU network for as many epochs; 40 CPU minutes
    long      both networks for 23 rounds, with momentum on the aggregator; 3.5 CPU hours

Each worker holds out a tenth of its images. They choose the round, and only that model is scored on
the test images. All rows have one seed. The ReLU network has a lower learning rate. The runs use all cores, each on
one. With `--keep FILE`, the data and the runs stay beside that file, and the same command continues after the last
round. With --quick, the images are digits and the network is narrow.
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
from support import tiny_resnet18
from support.results import finish, must

from benchmarks.binary_resnet.runs import BINARY, RELU, SEED, Federation, deal_images, unpack_cifar10
from benchmarks.binary_resnet.step import measure_step
from benchmarks.pretrained.federation import share_caches
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.support.ledger import Ledger, Row, in_parallel, make_parser
from worker.memory import reuse_heap

STEP, PRESET, DEFAULT, LONG = VARIANTS = ("step", "preset", "default", "long")
RANDOM_START = "binary, from random weights"
_LONG_ROUNDS = 23
_LONG_MOMENTUM = 0.6
"""The mean of five updates has less noise than one, so the aggregator can take longer steps."""
_RELU_SETTINGS = {"lr": "0.001"}
"""Half and twice this rate were worse on validation images, after 200 central steps."""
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
        long = {"rounds": str(2 if self.quick else _LONG_ROUNDS)}
        federations = {
            (LONG, BINARY): self._describe(BINARY, long, _LONG_MOMENTUM),
            (LONG, RELU): self._describe(RELU, {**long, **_RELU_SETTINGS}, _LONG_MOMENTUM),
            (PRESET, BINARY): self._describe(BINARY, {}),
            (DEFAULT, RANDOM_START): self._describe(BINARY, {"weights": "random"}),
            (DEFAULT, RELU): self._describe(RELU, _RELU_SETTINGS),
        }
        return [(_make_key(*key), partial(one.test, self.photos)) for key, one in federations.items()]

    def _describe(self, network: str, settings: Mapping[str, str], momentum: float = 0.0) -> Federation:
        if self.quick:
            weights = str(tiny_resnet18.write_tiny_resnet18(self.work))
            settings = {"weights": weights, "width": str(tiny_resnet18.WIDTH), "size": "8", "rounds": "1", **settings}
        return Federation(network, settings, deal_images(self.photos), self.work, momentum)


def _make_key(variant: str, network: str) -> Row:
    return {"variant": variant, "network": network, "seed": SEED}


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
        *list_preset_targets(default),
        must("the long run, test accuracy", long.get("accuracy"), ">=", 0.8),
        must("the long run, CPU s", long.get("run_cpu_s"), "<=", _LONG_CPU_S),
    ]


def list_preset_targets(row: Row) -> list[Row]:
    """Those of the preset's row."""
    return [
        must("the preset as it is, test accuracy", row.get("accuracy"), ">=", 0.62),
        must("the preset as it is, CPU s", row.get("run_cpu_s"), "<=", _DEFAULT_CPU_S),
    ]


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--only", nargs="*", choices=VARIANTS, help="measure only these, and report all kept rows")
    parser.add_argument("--network", choices=(BINARY, RELU, RANDOM_START), help="train only this one")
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
    finish("binary_resnet", options, (SEED,), rows, list_targets(ledger), ["spikingjelly"] if has_peer else [])


if __name__ == "__main__":
    main()
