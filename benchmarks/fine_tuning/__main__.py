"""The preset `fine-tuned` on blood cells and traffic signs, beside `pretrained`, its ReLU network and smaller ones.

Five simulated workers hold out a tenth of their images. A run does not see the test images: the model that it hands
over is scored on them afterwards. The signs are a seeded 3000 of GTSRB's training images, and each track belongs to one
worker. Memory is that of real processes. This takes about four CPU hours. `--keep FILE` keeps the rows in FILE, and the
images in a folder beside it; several processes can share it. With --quick, the images are digits and the backbone is
tiny and random. `python -m benchmarks.fine_tuning.figure` draws the results.
"""

from __future__ import annotations

import os
import statistics
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import torch
from support.results import finish, must

from benchmarks.fine_tuning.from_scratch import FROM_SCRATCH
from benchmarks.fine_tuning.relu_peer import RECIPES, measure_peer
from benchmarks.fine_tuning.runs import SKEWED, measure_pooled, measure_run, split, unpack_signs
from benchmarks.pretrained.federation import describe_run, open_work_folder, run_in_processes, write_tiny_backbone
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.support.ledger import Ledger, Row, make_parser, subtract
from worker.memory import reuse_heap
from workloads import registry

LEAST_ACCURACY = {"signs": 0.88, "blood": 0.95}
TUNED, FROZEN, POOLED, MEMORY = "fine-tuned", "pretrained", "pooled", "memory"
TRAINED_HEAD = "pretrained with five rounds"
PEER, PEER_TRIAL = "ReLU ResNet, FedAvg", "recipe of the ReLU ResNet"
NETWORKS: Mapping[str, Mapping[str, str]] = {
    "binary, 2 steps": {},
    "binary, 2 steps, half width, penalty": {"width": "0.5", "rate_weight": "4"},
    "binary, 1 step, half width": {"steps": "1", "width": "0.5"},
    "ReLU": {"neuron": "relu", "steps": "1"},
    "ReLU, half width": {"neuron": "relu", "steps": "1", "width": "0.5"},
    "ReLU, quarter width": {"neuron": "relu", "steps": "1", "width": "0.25"},
}
"""How each network from random weights differs from that of the preset `traffic-signs`."""
_MEMORY_STEPS = 3
_FIGURES = ("accuracy", "accuracy_of_round_0", "run_cpu_s", "training_j_modelled", "prediction_j_modelled")


@dataclass(frozen=True, slots=True)
class Plan:
    """What is measured. The networks from random weights train on the first set."""

    sets: Sequence[PhotoSet]
    photos: PhotoSet
    """A set like ImageNet, for the two presets and the ReLU ResNet."""
    seeds: Sequence[int] = (0, 1, 2)
    settings: Mapping[str, str] = field(default_factory=dict)
    """What differs from the two presets."""
    scratch_rounds: str = "20"


def make_plan(work: Path, *, quick: bool) -> Plan:
    """Unpack the images."""
    if quick:
        digits = PhotoSet.unpack("digits", work)
        return Plan((digits,), digits, (0,), {"backbone": write_tiny_backbone(work), "size": "16", "rounds": "1"}, "1")
    return Plan((unpack_signs(work), PhotoSet.unpack("blood", work)), PhotoSet.unpack("trashnet", work))


def list_jobs(plan: Plan, folder: Path, ledger: Ledger) -> Iterator[tuple[Row, Callable[[], Row]]]:
    """The key and the measurement of each row. The presets come first, then what they are compared with."""

    def simulate(variant: str, preset: str, photos: PhotoSet, seed: int) -> tuple[Row, Callable[[], Row]]:
        parts, run = (
            split(photos, seed, SKEWED if variant == SKEWED else "IID"),
            describe_run(preset, seed, plan.settings),
        )
        if variant == TRAINED_HEAD:
            run.settings.setdefault("rounds", "5")
        work = partial(measure_run, run, photos, parts, folder, round_0=variant == TUNED or photos is plan.photos)
        return {"variant": variant, "set": photos.name, "seed": seed}, work

    def train_from_scratch(settings: Mapping[str, str], seed: int) -> Row:
        with registry.provide(FROM_SCRATCH):
            run = describe_run("small", seed, {**settings, "rounds": plan.scratch_rounds}, FROM_SCRATCH.name)
            return measure_run(run, plan.sets[0], split(plan.sets[0], seed), folder)

    def measure_memory() -> Row:
        run = describe_run(TUNED, 0, plan.settings)
        run.local_steps = _MEMORY_STEPS
        measured = run_in_processes(run, plan.sets[-1].split(0))
        return {name: measured[name] for name in ("worker_peak_mib", "worker_bytes_down", "backbone_bytes")}

    def try_recipe(photos: PhotoSet, seed: int, name: str) -> Row:
        def train() -> Row:
            settings = registry.resolve_settings(describe_run(TUNED, seed, plan.settings))
            return {"scores": measure_peer(settings, photos, split(photos, seed), seed, RECIPES[name])}

        key = {"variant": PEER_TRIAL, "set": photos.name, "seed": seed, "recipe": name}
        return {"recipe": name, **ledger.once(key, train, needed=True)["scores"]}

    def train_tuned_peer(photos: PhotoSet, seed: int) -> Row:
        best = min(RECIPES, key=lambda name: try_recipe(photos, plan.seeds[0], name)["held_out_loss"])
        return try_recipe(photos, seed, best)

    sets = dict.fromkeys((*plan.sets, plan.photos))
    for seed in plan.seeds:
        for photos in sets:
            yield simulate(TUNED, TUNED, photos, seed)
            yield {"variant": PEER, "set": photos.name, "seed": seed}, partial(train_tuned_peer, photos, seed)
    yield from (simulate(FROZEN, FROZEN, photos, seed) for seed in plan.seeds for photos in sets)
    yield from (simulate(TRAINED_HEAD, FROZEN, plan.sets[-1], seed) for seed in plan.seeds)
    yield {"variant": MEMORY, "set": plan.sets[-1].name}, measure_memory
    for seed in plan.seeds:
        for name, settings in NETWORKS.items():
            yield {"variant": name, "set": plan.sets[0].name, "seed": seed}, partial(train_from_scratch, settings, seed)
    for seed in plan.seeds:
        for photos in plan.sets:
            yield simulate(SKEWED, TUNED, photos, seed)
            pool = partial(measure_pooled, describe_run(TUNED, seed, plan.settings), photos, split(photos, seed))
            yield {"variant": POOLED, "set": photos.name, "seed": seed}, pool


def summarise(rows: Sequence[Row]) -> Iterator[Row]:
    """The means over the seeds, with the lowest and the highest accuracy."""
    for variant, name in dict.fromkeys((row["variant"], row["set"]) for row in rows if "accuracy" in row):
        mine = [row for row in rows if (row["variant"], row["set"]) == (variant, name)]
        means = {
            figure: statistics.mean(row[figure] for row in mine if figure in row)
            for figure in _FIGURES
            if figure in mine[0]
        }
        low, *_, high = sorted([row["accuracy"] for row in mine] * 2)
        yield {"mean_of": variant, "set": name, "seeds": len(mine), **means, "low": low, "high": high}


def list_targets(rows: Sequence[Row], plan: Plan) -> Iterator[Row]:
    """The targets. A mean needs all seeds; time, bytes and memory are the largest of any run."""
    means = {(row["mean_of"], row["set"]): row for row in summarise(rows) if row["seeds"] == len(plan.seeds)}

    def get(variant: str, photos: PhotoSet, figure: str = "accuracy") -> float | None:
        return means.get((variant, photos.name), {}).get(figure)

    def find_largest(figure: str, *variants: str) -> float | None:
        return max((row[figure] for row in rows if row["variant"] in variants and figure in row), default=None)

    for photos, least in zip(plan.sets, LEAST_ACCURACY.values(), strict=False):
        name, tuned = photos.name, get(TUNED, photos)
        yield must(f"{name}, accuracy", tuned, ">=", least)
        yield must(f"{name}, accuracy lost with {SKEWED}", subtract(tuned, get(SKEWED, photos)), "<=", 0.02)
        yield must(f"{name}, accuracy below all data pooled", subtract(get(POOLED, photos), tuned), "<=", 0.015)
        ours_j, frozen_j = (get(variant, photos, "prediction_j_modelled") for variant in (TUNED, FROZEN))
        ratio = ours_j / frozen_j if ours_j and frozen_j else None
        yield must(f"{name}, modelled energy of a prediction, of {FROZEN}'s", ratio, "<=", 0.35)
    for photos in dict.fromkeys((*plan.sets, plan.photos)):
        seeds, lead = _compare_with_peer([row for row in rows if row["set"] == photos.name])
        yield must(f"{photos.name}, accuracy minus the ReLU ResNet's, {seeds} of 3 seeds", lead, ">=", -0.003)
    yield must("bytes that a worker receives in a run", find_largest("worker_bytes_down", MEMORY), "<=", 40e6)
    yield must("CPU s of a run", find_largest("run_cpu_s", TUNED, SKEWED), "<=", 900.0)
    yield must("bytes that a worker sends in a run", find_largest("worker_bytes_up", TUNED, SKEWED), "<=", 50e6)
    yield must("worker's peak memory, MiB", find_largest("worker_peak_mib", MEMORY), "<=", 700.0)
    gain = subtract(get(FROZEN, plan.photos), get(FROZEN, plan.photos, "accuracy_of_round_0"))
    yield must(f"{FROZEN} on {plan.photos.name}, final model minus round 0", gain, ">=", -0.003)


def _compare_with_peer(rows: Sequence[Row]) -> tuple[int, float | None]:
    """The number of seeds that both have run, and our mean lead in them."""
    theirs = {row["seed"]: row["accuracy"] for row in rows if row["variant"] == PEER}
    leads = [row["accuracy"] - theirs[row["seed"]] for row in rows if row["variant"] == TUNED and row["seed"] in theirs]
    return len(leads), statistics.mean(leads) if leads else None


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--only", nargs="*", metavar="VARIANT", help="measure only these, and report all kept rows")
    parser.add_argument("--seeds", nargs="*", type=int, help="measure only these")
    parser.add_argument("--sets", nargs="*", metavar="SET", help="measure only on these")
    options = parser.parse_args()
    torch.set_num_threads(1)
    reuse_heap()  # as in a worker, and for all contestants
    with open_work_folder(options.keep) as work:
        plan, ledger = make_plan(work, quick=options.quick), Ledger.open(options.keep)
        for key, measure in list(list_jobs(plan, work / f"run-{os.getpid()}", ledger)):
            wanted = {"variant": options.only, "seed": options.seeds, "set": options.sets}
            if all(values is None or key.get(name, 0) in values for name, values in wanted.items()):
                ledger.once(key, measure)
        rows = ledger.everything()
    finish("fine_tuning", options, plan.seeds, [*summarise(rows), *rows], list(list_targets(rows, plan)))


if __name__ == "__main__":
    main()
