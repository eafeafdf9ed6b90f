"""Turns the ReLU peer into `fine-tuned` with `recipe=gradual`, one difference at a time, to find what loses accuracy.

Each step of `PEER_STEPS` and then of `CHIP_STEPS` keeps the changes before it. The last one is that recipe, and its row
also scores means of its tuned and its first stages. Each of `REMEDIES` changes only that recipe. With ImageNet's
scaling and shifts only, it is `recipe=plain`.

No test image is read. Five workers train on half of the training images, and the other half is for validation: a
tenth is too few to show one point. A row takes about 4 CPU minutes. `--keep FILE` keeps finished rows, so that the same
command continues, and several processes can share it.
"""

from __future__ import annotations

import dataclasses
import shutil
import statistics
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import torch
from support.datasets import split_with_links
from support.results import finish

import neurofed
from benchmarks.fine_tuning.relu_peer import PeerRecipe, measure_peer
from benchmarks.fine_tuning.runs import SIGNS, fit_head, pool_training_images, score_model, split, unpack_signs
from benchmarks.fine_tuning.varied_preset import VARIED
from benchmarks.pretrained.federation import describe_run, open_work_folder, simulate, write_tiny_backbone
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of, subtract
from worker.memory import reuse_heap
from workloads import registry
from workloads.data.private.reading_options import OPTIONS_FILE

PEER, PRESET = "the peer", "updates of 8 bits: the recipe gradual"
PEER_STEPS: Mapping[str, Mapping[str, Any]] = {
    PEER: {"lr": 2e-3},
    "scaling: each image is standardised": {"standardises": True},
    "augmentation: half of the images are warped": {"warps": True},
    "depth: the head reads all stages": {"reads_all_stages": True},
    "batch norms: frozen, with a tenth of the learning rate": {"freezes_norms": True, "lr": 2e-4},
}
"""The fields of `PeerRecipe` that each step changes."""
CHIP_STEPS: Mapping[str, Mapping[str, str]] = {
    "optimizer: whitened Adam, on 255 spikes": {
        "spikes": "255",
        "precision": "fp32",
        "start": "random",
        "codec": "dense",
    },
    "head: set by rounds of sums": {"start": "ridge"},
    "rounding: 31 spikes": {"spikes": "31"},
    "rounding: FP16": {"precision": "fp16"},
    PRESET: {"codec": ""},
}
"""The settings that each step changes. `codec` is the run's, and empty for the preset's."""
REMEDIES: Mapping[str, Mapping[str, str]] = {
    "gradual with ImageNet's scaling": {"scaling": "imagenet"},
    "gradual with shifts only": {"warps": "false"},
    "gradual with ImageNet's scaling and shifts only": {"scaling": "imagenet", "warps": "false"},
    "gradual with equal exposure": {"scaling": "exposure"},
    "gradual with four stages": {"stages": "4"},
    "gradual with half the learning rate": {"lr": "0.0005"},
    "gradual with twice the learning rate": {"lr": "0.002"},
}
TUNED_SHARES = (0.5, 0.75, 1.0)
"""Of the tuned weights in a mean with the first ones. Each mean gets a new head."""
_PRESET_NAME = "fine-tuned"


@dataclasses.dataclass(frozen=True, slots=True)
class Ablation:
    """The rows of one seed on one set. `settings` is what differs from the preset in all of them."""

    photos: PhotoSet
    parts: Path
    seed: int
    settings: Mapping[str, str]

    def list_jobs(self) -> dict[str, partial[Row]]:
        """The measurement of each variant."""
        jobs = {name: partial(self.train_peer, PeerRecipe(**fields)) for name, fields in _accumulate(PEER_STEPS)}
        for name, changes in (*_accumulate(CHIP_STEPS), *REMEDIES.items()):
            jobs[name] = partial(self.train_on_chip, changes, averages=name == PRESET)
        return jobs

    def train_peer(self, recipe: PeerRecipe) -> Row:
        """FedAvg in plain torch."""
        settings = registry.resolve_settings(describe_run(_PRESET_NAME, self.seed, self.settings))
        return {"accuracy": measure_peer(settings, self.photos, self.parts, self.seed, recipe)["accuracy"]}

    def train_on_chip(self, changes: Mapping[str, str], *, averages: bool) -> Row:
        """A simulated run."""
        settings = {**self.settings, **changes}
        codec = settings.pop("codec", "")
        with registry.provide(VARIED), tempfile.TemporaryDirectory() as temporary:
            spec = describe_run(_PRESET_NAME, self.seed, settings, VARIED.name)
            if codec:
                spec.codec = codec
                spec.codec_settings.clear()
            run = simulate(spec, self.parts, Path(temporary, "run"))
            row = {
                "accuracy": score_model(run.task(), run.model(), self.photos.list_test()),
                "held_out_by_round": [view["accuracy"] for view in run.report["rounds"]],
            }
            return row | (self._score_means(run) if averages else {})

    def _score_means(self, run: neurofed.Run) -> Row:
        task: Any = run.task()
        task.use_own_data(pool_training_images(self.photos, self.parts))
        first, row = dict(run.model(0).named_parameters()), {}
        for share in TUNED_SHARES:
            model = run.model()
            with torch.no_grad():
                for name, parameter in model.named_parameters():
                    parameter.lerp_(first[name], 1 - share)
            fit_head(task, model)
            row[f"accuracy_{100 * share:.0f}_percent_tuned"] = score_model(task, model, self.photos.list_test())
        return row


def halve_training_images(photos: PhotoSet) -> PhotoSet:
    """A set whose folder `test` has half of the training images. A group, such as a track, is in one half."""
    folder = photos.folder.with_name(f"half of {photos.name}")
    if not folder.exists():
        halves = split_with_links(photos.folder, folder.with_name(f"{photos.name}, halves"), "--workers=2")
        with tempfile.TemporaryDirectory(dir=folder.parent) as temporary:
            for half, part in (("worker-0", "train"), ("worker-1", "test")):
                for original in (file.readlink() for file in (halves / half).rglob("*") if file.is_symlink()):
                    label, *names = original.relative_to(photos.folder / "train").parts
                    link = Path(temporary, "set", part, label, "/".join(names) if part == "train" else "-".join(names))
                    link.parent.mkdir(parents=True, exist_ok=True)
                    link.hardlink_to(original)
            if (photos.folder / OPTIONS_FILE).exists():
                shutil.copy(photos.folder / OPTIONS_FILE, Path(temporary, "set"))
            Path(temporary, "set").rename(folder)
    return PhotoSet(folder)


def _accumulate(steps: Mapping[str, Mapping[str, Any]]) -> Iterator[tuple[str, dict[str, Any]]]:
    changes: dict[str, Any] = {}
    for name, step in steps.items():
        changes = {**changes, **step}
        yield name, changes


def summarise(rows: Sequence[Row]) -> Iterator[Row]:
    """The means over the seeds, and each one's gain over the step before it, or over the recipe."""
    chain = [*PEER_STEPS, *CHIP_STEPS]
    compared_with = dict(zip(chain[1:], chain, strict=False)) | dict.fromkeys(REMEDIES, PRESET)
    for name in dict.fromkeys(row["set"] for row in rows):
        of_set = [row for row in rows if row["set"] == name]
        for variant in (*chain, *REMEDIES):
            if mine := [row for row in of_set if row["variant"] == variant]:
                figures = [key for key in mine[0] if key.startswith("accuracy")]
                means = {key: statistics.mean(row[key] for row in mine) for key in figures}
                gain = subtract(means["accuracy"], mean_of(of_set, compared_with.get(variant, "")))
                yield {"mean_of": variant, "set": name, "seeds": len(mine), **means, "gain": gain}


def main() -> None:
    """Run the ablation."""
    parser = make_parser(__doc__)
    parser.add_argument("--set", default="blood", choices=("blood", "signs", "steel", "trashnet"), help="the images")
    parser.add_argument("--seeds", nargs="+", type=int, default=[0, 1, 2], help="measure only these")
    parser.add_argument("--only", nargs="*", metavar="VARIANT", help="measure only these, and report all kept rows")
    options = parser.parse_args()
    torch.set_num_threads(1)
    reuse_heap()
    ledger = Ledger.open(options.keep)
    with open_work_folder(options.keep) as work:
        name, seeds, settings = options.set, options.seeds, {}
        if options.quick:
            name, seeds = "digits", seeds[:1]
            settings = {"backbone": write_tiny_backbone(work), "size": "16", "rounds": "1"}
        photos = halve_training_images(unpack_signs(work) if name == SIGNS else PhotoSet.unpack(name, work))
        for seed in seeds:
            jobs = Ablation(photos, split(photos, seed), seed, settings).list_jobs()
            if unknown := sorted(set(options.only or ()) - set(jobs)):
                parser.error(f"there is no variant {unknown[0]!r}; choose from {list(jobs)}")
            for variant in jobs if options.only is None else options.only:
                ledger.once({"variant": variant, "set": name, "seed": seed}, jobs[variant])
        rows = ledger.everything()
    finish("fine_tuning.ablation", options, sorted({row["seed"] for row in rows}), [*summarise(rows), *rows], [])


if __name__ == "__main__":
    main()
