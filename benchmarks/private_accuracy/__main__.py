"""Accuracy with differential privacy for examples: five real workers, a frozen ResNet-18, delta 1e-5.

All sets have the same settings, which were chosen on parts of their training images. The noise is secret, so no seed
repeats it: a seed sets the workers' shares. Accuracy is that of the last round on the test images.

    no privacy          the preset `pretrained`: a round of exact sums; a tenth of the images is held out
    epsilon E           `--privacy dp-examples`: the noise of any four workers is enough
    each adds all       the same with `privacy.colluding=3`: the noise of one worker is enough

A CPU time is that of all six processes from their start, with empty caches. The other runs share the features.
The membership test is the owner's audit of models of this code, trained in one process: see `membership`.
"""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import product
from pathlib import Path

import torch
from support.results import finish, must

import neurofed
from benchmarks.pretrained.federation import WORKLOAD, run_in_processes, share_caches, write_tiny_backbone
from benchmarks.pretrained.photos import WORKERS, PhotoSet
from benchmarks.private_accuracy.membership import audit
from benchmarks.support.boards import Boards, start_boards
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of, subtract, summarise
from neurofed.options.compatibility import EXAMPLE_PRIVACY
from neurofed.v1.control_pb2 import RunSpec
from workloads.own_data import format_class_names

PLAIN, EACH_ALL = "no privacy", "epsilon 3, each adds all"
PRIVACY: Mapping[str, Mapping[str, str]] = {
    PLAIN: {},
    **{f"epsilon {epsilon}": {"privacy.epsilon": str(epsilon)} for epsilon in (1, 3, 8)},
    EACH_ALL: {"privacy.epsilon": "3", "privacy.colluding": "3"},
}
VARIANTS = {
    "trashnet": ("epsilon 8", EACH_ALL),
    "steel": ("epsilon 1", PLAIN),
    "blood": ("epsilon 3", PLAIN),
}
"""By set. The first also has epsilon 3 and no privacy, with their CPU times and the membership test."""
_AUDITED_MODELS = 12


def describe_run(photos: PhotoSet, variant: str, seed: int, data: str, workload: Mapping[str, str]) -> RunSpec:
    """The run of a variant."""
    named = {**workload, "classes": format_class_names(photos.classes)}
    settings = {f"workload.{name}": value for name, value in named.items()} | dict(PRIVACY[variant])
    privacy = "none" if variant == PLAIN else EXAMPLE_PRIVACY
    return neurofed.run_spec(
        WORKLOAD, preset="pretrained", workers=WORKERS, seed=seed, data=data, privacy=privacy, settings=settings
    )


def train(boards: Boards, run: RunSpec) -> Row:
    """The accuracy of a run on processes that stay for many runs."""
    return {"accuracy": boards.train(run).report["final"]["accuracy"]}


def train_cold(run: RunSpec, parts: Path) -> Row:
    """The accuracy and the CPU time of a run whose processes and caches are new."""
    row = run_in_processes(run, parts)
    return {name: row[name] for name in ("accuracy", "run_cpu_s")}


def list_targets(rows: Sequence[Row]) -> list[Row]:
    """The `must` rows."""
    accuracy, cpu_s = partial(mean_of, rows), partial(mean_of, rows, name="run_cpu_s")
    private_s, plain_s = cpu_s("trashnet, epsilon 3"), cpu_s(f"trashnet, {PLAIN}")
    trashnet, auc = accuracy("trashnet, epsilon 3"), partial(mean_of, rows, "membership, epsilon 3")
    blood_loss = subtract(accuracy(f"blood, {PLAIN}"), accuracy("blood, epsilon 3"))
    gain = subtract(trashnet, accuracy(f"trashnet, {EACH_ALL}"))
    return [
        must("trashnet at epsilon 3, accuracy", trashnet, ">=", 0.75),
        must("trashnet at epsilon 8, accuracy", accuracy("trashnet, epsilon 8"), ">=", 0.80),
        must("steel at epsilon 1, accuracy", accuracy("steel, epsilon 1"), ">=", 0.95),
        must("blood cells at epsilon 3, accuracy below that without privacy", blood_loss, "<=", 0.05),
        must("trashnet at epsilon 3, accuracy above each worker adding all the noise", gain, ">=", 0.05),
        must("membership AUC of the head at epsilon 3, calibrated", auc("head_auc"), "<=", 0.62),
        must('membership AUC of "unknown" at epsilon 3, calibrated', auc("unknown_auc"), "<=", 0.55),
        must("CPU time over the run without privacy", private_s and plain_s and private_s / plain_s, "<=", 2),
    ]


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--work", type=Path, help="folder for the images and their features, to use them again")
    options = parser.parse_args()
    torch.set_num_threads(1)
    ledger, seeds = Ledger.open(options.keep), (0,) if options.quick else (0, 1, 2)
    with contextlib.ExitStack() as stack:
        work = (options.work or Path(stack.enter_context(tempfile.TemporaryDirectory()))).resolve()
        work.mkdir(parents=True, exist_ok=True)
        share_caches(work / "caches")
        variants = {"digits": ("epsilon 3",)} if options.quick else VARIANTS
        settings = {"backbone": write_tiny_backbone(work), "size": "16", "rounds": "3"} if options.quick else {}
        sets = [PhotoSet.unpack(name, work) for name in variants]
        for seed, variant in () if options.quick else product(seeds, ("epsilon 3", PLAIN)):
            run, key = describe_run(sets[0], variant, seed, "files", settings), f"{sets[0].name}, {variant}"
            ledger.once({"variant": key, "seed": seed}, partial(train_cold, run, sets[0].split(seed)))
        parts = {f"{photos.name}-{seed}": photos.split(seed) for photos in sets for seed in seeds}
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        with start_boards(folder, parts, options=["--data-tells=name"], has_test_data=True) as boards:
            for photos, seed in product(sets, seeds):
                for variant in variants[photos.name]:
                    run = describe_run(photos, variant, seed, f"{photos.name}-{seed}", settings)
                    ledger.once({"variant": f"{photos.name}, {variant}", "seed": seed}, partial(train, boards, run))
        for variant in ("epsilon 3", PLAIN):
            run = describe_run(sets[0], variant, 0, "files", settings)
            models = 3 if options.quick else _AUDITED_MODELS
            ledger.once({"variant": f"membership, {variant}", "seed": 0}, partial(audit, sets[0], run, models))
    rows = ledger.everything()
    finish("private_accuracy", options, seeds, summarise(rows), list_targets(rows), ["dp-accounting"])


if __name__ == "__main__":
    main()
