"""TCLSTA's presets `pretrained` and `clip`, with five workers on private folders. This takes about 50 CPU minutes.

All accuracies are those of simulated runs, which share the features. A run keeps round 0's model unless a round scores
clearly better, here on the test clips. So the accuracy of the last round, which nothing has chosen, has targets too.

The CPU time of a run is a sum: a small run with real processes and empty caches, which also gives the memory; the
features of all clips, at the mean time of a few; and a simulated run whose features are cached.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import numpy as np
import torch
from support.datasets import split_with_links
from support.results import must
from support.tiny_clip import write_tiny_clip

from benchmarks.pretrained.federation import describe_run, run_in_processes, simulate, write_tiny_backbone
from benchmarks.pretrained.photos import WORKERS
from benchmarks.real_video import clip_sets
from benchmarks.real_video.central_baseline import measure_baseline
from benchmarks.real_video.clip_sets import (
    ACTIONS,
    DIGITS,
    DISTANT,
    FEW,
    FILMS,
    FILMS_2,
    FILMS_3,
    SAMPLE,
    TOPICS,
    TWO_CLASSES,
)
from benchmarks.support.ledger import Ledger, Row
from neurofed import metrics
from neurofed.v1.control_pb2 import RunSpec
from workloads.own_data import OwnData, list_examples
from workloads.tclsta import WORKLOAD
from workloads.tclsta.pretrained.task import PretrainedTclsta
from workloads.tclsta.settings import HOG, PRESETS

RESNET, CLIP, NO_WEIGHTS = "pretrained", "clip", "no pretrained weights"
BASELINE, COST, HOST = "baseline", "cost", "host"
_SETS = {
    CLIP: (FILMS, TOPICS, ACTIONS, FILMS_2, FILMS_3, FEW),
    RESNET: (FILMS, TOPICS, ACTIONS, TWO_CLASSES, DISTANT),
    NO_WEIGHTS: (ACTIONS,),
}
_MAIN_SETS, _ONE_SEED = (FILMS, TOPICS, ACTIONS), (FILMS_2, FILMS_3, SAMPLE)
_BASELINE_INPUTS = {ACTIONS: (8, 64), TOPICS: (4, 160), DISTANT: (4, 160), DIGITS: (4, 32)}
"""The number and the size of the frames that the baseline sees."""
_FIGURES = ("accuracy", "low", "high", "static", "motion", "round_0", "last_round", "round_0_loss", "last_round_loss")
_TIMED_CLIPS = 6
_LEAST_ACCURACY = {
    (CLIP, FILMS): 0.68,
    (RESNET, FILMS): 0.58,
    (CLIP, TOPICS): 0.85,
    (RESNET, TOPICS): 0.72,
    (CLIP, ACTIONS): 0.96,
    (RESNET, ACTIONS): 0.96,
    (RESNET, DISTANT): 0.85,
    (NO_WEIGHTS, ACTIONS): 0.85,
}
_MOST_CPU_MINUTES, _MOST_MIB = {FILMS: 20.0, TOPICS: 8.0, ACTIONS: 8.0}, {CLIP: 900.0, RESNET: 600.0}


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """Measure what the ledger does not have yet."""
    settings: dict[str, dict[str, str]] = {CLIP: {}, RESNET: {}, NO_WEIGHTS: {"backbone": HOG}}
    sets, sample = _SETS, SAMPLE
    if quick:
        backbones = {CLIP: str(write_tiny_clip(work)), RESNET: write_tiny_backbone(work)}
        settings = {
            preset: {"backbone": file, "size": "32", "frames": "4", "rounds": "1"} for preset, file in backbones.items()
        }
        sets, sample = dict.fromkeys(settings, (DIGITS,)), DIGITS
    names = dict.fromkeys((*(name for some in sets.values() for name in some), sample))
    folders = {name: clip_sets.unpack(name, work) for name in names}
    parts = {  # all splits come first: their hard links change the files' times, which would empty the caches
        (name, seed): split_with_links(folder, work / f"{name}, {seed}", f"--workers={WORKERS}", f"--seed={seed}")
        for name, folder in folders.items()
        for seed in (seeds[:1] if name in _ONE_SEED else seeds)
    }
    rows: list[Row] = []

    def once(variant: str, name: str, work: Callable[[], Row], **more: object) -> None:
        rows.append(ledger.once({"variant": variant, "set": name, **more}, work, needed=True))

    def describe(variant: str, seed: int) -> RunSpec:
        run = describe_run(CLIP if variant == CLIP else RESNET, seed, settings[variant], WORKLOAD.name)
        run.rounds = 1 if quick else PRESETS[RESNET].rounds  # by default there are none
        return run

    for (name, seed), split in parts.items():
        for variant in (variant for variant in sets if name in sets[variant]):
            once(variant, name, partial(_train, describe(variant, seed), split, work / "run"), seed=seed)
    for preset in (CLIP,) if quick else (CLIP, RESNET):
        once(
            COST, sample, partial(run_in_processes, describe(preset, seeds[0]), parts[sample, seeds[0]]), preset=preset
        )
        for name in (name for name in folders if name in (*_MAIN_SETS, DIGITS)):
            once(HOST, name, partial(_time_clips, folders[name], preset, settings[preset]), preset=preset)
    backbone = settings[RESNET].get("backbone", PRESETS[RESNET].backbone)
    for name in (name for name in folders if name in _BASELINE_INPUTS):
        once(BASELINE, name, partial(measure_baseline, folders[name], backbone, *_BASELINE_INPUTS[name]))
    means = list(_summarise(rows))
    if quick:
        return [*means, *rows], [must(f"{DIGITS}, accuracy", means[0]["accuracy"], ">=", means[0]["largest_class"])]
    return [*means, _average_splits(means), *rows], list(_list_targets(means, rows))


def _train(run: RunSpec, parts: Path, folder: Path) -> Row:
    report = simulate(run, parts, folder).report
    final, quality, last = report["final"], report["quality"], report["rounds"][-1]["metrics"]
    return {
        "accuracy": final["accuracy"],
        **dict(zip(("low", "high"), quality["accuracy_interval"], strict=True)),
        **{stream: last[f"{metrics.ACCURACY}/{stream}"] for stream in ("static", "motion")},
        "round_0": report["initial"][metrics.ACCURACY],
        "last_round": last[metrics.ACCURACY],
        "round_0_loss": report["initial"][metrics.LOSS],
        "last_round_loss": last[metrics.LOSS],
        "kept_round": report["gain"]["kept_round"],
        "largest_class": quality["majority_baseline"],
    }


@torch.no_grad()
def _time_clips(folder: Path, preset: str, changed: Mapping[str, str]) -> Row:
    """The host's work for one prediction beside the chip's: counted, and the mean CPU time of its steps."""
    classes = sorted(path.name for path in (folder / "test").iterdir())
    task = PretrainedTclsta(WORKLOAD.settings(preset, {**changed, "classes": ",".join(classes)}), 0)
    task.use_own_data(OwnData(folder / "train", list_examples(folder / "train", task.settings.takes)))
    reading, model, times_s = task.file_input(), task.build_model().eval(), []
    trace, work, files = task.trace_backbone(0, 1), task.count_host_work(model), sorted(folder.rglob("*.mp4"))
    for file in files[:: len(files) // _TIMED_CLIPS][:_TIMED_CLIPS]:
        marks_s = [time.process_time()]
        clip = reading.read(file)[0].numpy()
        marks_s.append(time.process_time())
        features = task.extract_features(clip)
        marks_s.append(time.process_time())
        model(task.encode(features))
        times_s.append(np.diff([*marks_s, time.process_time()]))
    return {
        **dict(zip(("decoding_and_flow_s", "backbone_s", "heads_s"), np.mean(times_s, 0).tolist(), strict=True)),
        "clips": len(files),
        "host_macs_counted": work[f"{metrics.HOST_MACS}/inference"],
        "flow_pixels_counted": work[metrics.HOST_FLOW_PIXELS],
        "backbone_operations_counted": sum(count.executed_ops for *_, count in trace or ()),
    }


def _summarise(rows: Sequence[Row]) -> Iterator[Row]:
    """Means over the seeds. `low` and `high` are the 95 % interval of the test set, over its recordings."""
    for variant, name in dict.fromkeys((row["variant"], row["set"]) for row in rows if "seed" in row):
        mine = [row for row in rows if (row["variant"], row["set"]) == (variant, name)]
        means = {figure: statistics.mean(row[figure] for row in mine) for figure in _FIGURES}
        yield {"mean_of": variant, "set": name, **means, "largest_class": mine[0]["largest_class"]}


def _average_splits(means: Sequence[Row]) -> Row:
    splits = [row for row in means if row["mean_of"] == CLIP and row["set"] in (FILMS, FILMS_2, FILMS_3)]
    names = ("accuracy", "round_0", "last_round")
    return {"splits_of": CLIP, **{name: statistics.mean(row[name] for row in splits) for name in names}}


def _list_targets(means: Sequence[Row], rows: Sequence[Row]) -> Iterator[Row]:
    def find(variant: str, name: str, preset: str | None = None) -> Row:
        """The last such row. Of several seeds, it is one whose features were cached."""
        return [row for row in rows if (row["variant"], row["set"], row.get("preset")) == (variant, name, preset)][-1]

    found = {(row["mean_of"], row["set"]): row for row in means}
    for (variant, name), least in _LEAST_ACCURACY.items():
        row = found.get((variant, name), {})
        yield must(f"{name}, {variant}, accuracy", row.get("accuracy"), ">=", least)
        if row:
            yield must(f"{name}, {variant}, accuracy of the last round", row["last_round"], ">=", least)
    trained, round_0 = (
        max(found[preset, FILMS][key] for preset in (CLIP, RESNET)) for key in ("last_round", "round_0")
    )
    yield must(f"{FILMS}, the better preset minus the best round 0", trained - round_0, ">=", 0.03)
    for name in (ACTIONS, TOPICS):
        lead = found[RESNET, name]["accuracy"] - find(BASELINE, name)["accuracy"]
        yield must(f"{name}, {RESNET}, minus the central baseline", lead, ">=", -0.02)
    for preset, most_mib in _MOST_MIB.items():
        cost = find(COST, SAMPLE, preset)
        yield must(f"{preset}, a worker's peak memory in MiB", cost["worker_peak_mib"], "<=", most_mib)
        for name, most in _MOST_CPU_MINUTES.items():
            host = find(HOST, name, preset)
            features_s = host["clips"] * (host["decoding_and_flow_s"] + host["backbone_s"])
            total_s = cost["run_cpu_s"] + features_s + find(preset, name)["cpu_s"]
            yield must(f"{name}, {preset}, CPU minutes (a sum)", total_s / 60, "<=", most)
