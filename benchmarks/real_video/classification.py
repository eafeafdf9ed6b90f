"""TCLSTA's preset `pretrained`, with five workers on private folders. This takes about 50 CPU minutes.

The CPU time is that of one run with real processes and empty caches. All accuracies are those of simulated runs, which
share the features. Each is that of the last round, on the test clips.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import numpy as np
import torch

import neurofed
from benchmarks.pretrained.federation import describe_run, run_in_processes, simulate, write_tiny_backbone
from benchmarks.pretrained.photos import WORKERS
from benchmarks.real_video import clip_sets
from benchmarks.real_video.central_baseline import measure_baseline
from benchmarks.real_video.clip_sets import ACTIONS, DIGITS, DISTANT, TOPICS
from benchmarks.support.common import must
from benchmarks.support.datasets import split_with_links
from benchmarks.support.ledger import Ledger, Row
from neurofed import metrics
from neurofed.local_fleet import LocalData
from neurofed.simulation.baselines import train_baselines
from neurofed.v1.control_pb2 import RunSpec
from workloads.own_data import OwnData, list_examples
from workloads.tclsta import WORKLOAD
from workloads.tclsta.pretrained.task import PretrainedTclsta
from workloads.tclsta.settings import HOG, PRESETS

PRESET, NO_WEIGHTS, BASELINE, COST, HOST = "pretrained", "no pretrained weights", "baseline", "cost", "host"
ABLATIONS = {
    "no spatial attention": {"weighted_pool": "false"},
    "no temporal attention": {"temporal": "mean"},
    "no co-attention": {"collaboration": "per-class"},
    "no learned fusion": {"collaboration": "co-attention"},
    "no round of sums": {"start": "random"},
}
_BASELINE_INPUTS = {ACTIONS: (8, 64), TOPICS: (4, 160), DISTANT: (4, 160), DIGITS: (4, 32)}
"""The number and the size of the frames that the baseline sees."""
_FIGURES = ("accuracy", "loss", "low", "high", "static", "motion", "before_training", "best_alone", "pooled")
_TIMED_CLIPS = 20


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """Measure what the ledger does not have yet."""
    names = (DIGITS,) if quick else (ACTIONS, TOPICS, DISTANT)
    settings = {"backbone": write_tiny_backbone(work), "size": "32", "rounds": "1"} if quick else {}
    folders = {name: clip_sets.unpack(name, work) for name in names}
    parts = {  # all splits come first: their hard links change the files' times, which would empty the caches
        (name, seed): split_with_links(folder, work / f"{name}, {seed}", f"--workers={WORKERS}", f"--seed={seed}")
        for name, folder in folders.items()
        for seed in seeds
    }

    def once(variant: str, name: str, work: Callable[[], Row], **more: object) -> None:
        ledger.once({"variant": variant, "set": name, **more}, work, needed=True)

    def train(variant: str, name: str, seed: int, changed: Mapping[str, str]) -> None:
        run = describe_run(PRESET, seed, {**settings, **changed}, WORKLOAD.name)
        with_baselines = variant == PRESET and name == names[0]
        once(variant, name, partial(_train, run, parts[name, seed], work / "run", with_baselines), seed=seed)

    for name in names[:2]:
        run = describe_run(PRESET, seeds[0], settings, WORKLOAD.name)
        once(COST, name, partial(run_in_processes, run, parts[name, seeds[0]]))
        for seed in seeds:
            train(PRESET, name, seed, {})
    run = describe_run(PRESET, seeds[0], settings | {"backbone": HOG}, WORKLOAD.name)
    once(f"{COST}, {NO_WEIGHTS}", names[0], partial(run_in_processes, run, parts[names[0], seeds[0]]))
    for seed in seeds:
        train(NO_WEIGHTS, names[0], seed, {"backbone": HOG})
    backbone = settings.get("backbone", PRESETS[PRESET].backbone)
    for name, folder in folders.items():
        once(BASELINE, name, partial(measure_baseline, folder, backbone, *_BASELINE_INPUTS[name]))
    once(HOST, names[0], partial(_time_clip, folders[names[0]], settings))
    for seed in seeds:
        for variant, changed in ABLATIONS.items():
            for name in names[:2]:
                train(variant, name, seed, changed)
        for name in names[2:]:
            train(PRESET, name, seed, {})
    rows = [row for row in ledger.rows if row.get("set") in names]
    means = list(_summarise(rows))
    return [*means, *rows], list(_list_targets(means, rows, names))


def _train(run: RunSpec, parts: Path, folder: Path, with_baselines: bool) -> Row:
    report = simulate(run, parts, folder).report
    final, quality = report["final"], report["quality"]
    row = {
        "accuracy": final["accuracy"],
        "loss": final["loss"],
        **dict(zip(("low", "high"), quality["accuracy_interval"], strict=True)),
        **{stream: final["metrics"][f"{metrics.ACCURACY}/{stream}"] for stream in ("static", "motion")},
        "before_training": report["initial"]["accuracy"],
        "largest_class": quality["majority_baseline"],
    }
    if with_baselines:
        train_baselines(folder, LocalData(run.data, parts))
        baselines = neurofed.open_run(folder).report["baselines"]
        row |= {"best_alone": baselines["best_alone"]["score"], "pooled": baselines["pooled"]}
    return row


@torch.no_grad()
def _time_clip(folder: Path, changed: Mapping[str, str]) -> Row:
    """The host's work for one prediction beside the chip's: counted, and the median CPU time of its steps."""
    classes = sorted(path.name for path in (folder / "test").iterdir())
    task = PretrainedTclsta(WORKLOAD.settings(PRESET, {**changed, "classes": ",".join(classes)}), 0)
    task.use_own_data(OwnData(folder / "train", list_examples(folder / "train", task.settings.takes)))
    reading, model, times_s = task.file_input(), task.build_model().eval(), []
    for file in sorted((folder / "test").rglob("*.mp4"))[:_TIMED_CLIPS]:
        marks_s = [time.process_time()]
        clip = reading.read(file)[0].numpy()
        marks_s.append(time.process_time())
        features = task.extract_features(clip)
        marks_s.append(time.process_time())
        model(task.encode(features))
        times_s.append(np.diff([*marks_s, time.process_time()]))
    trace, work = task.trace_backbone(0, 1), task.count_host_work(model)
    return {
        **dict(zip(("decoding_and_flow_s", "backbone_s", "heads_s"), np.median(times_s, 0).tolist(), strict=True)),
        "host_macs_counted": work[f"{metrics.HOST_MACS}/inference"],
        "flow_pixels_counted": work[metrics.HOST_FLOW_PIXELS],
        "backbone_operations_counted": sum(count.executed_ops for *_, count in trace or ()),
    }


def _summarise(rows: Sequence[Row]) -> Iterator[Row]:
    """Means over the seeds. `low` and `high` are the 95 % interval of the test set, over its recordings."""
    for variant, name in dict.fromkeys((row["variant"], row["set"]) for row in rows if "seed" in row):
        mine = [row for row in rows if (row["variant"], row["set"]) == (variant, name)]
        means = {figure: statistics.mean(row[figure] for row in mine) for figure in _FIGURES if figure in mine[0]}
        yield {"mean_of": variant, "set": name, **means, "largest_class": mine[0]["largest_class"]}


def _list_targets(means: Sequence[Row], rows: Sequence[Row], names: Sequence[str]) -> Iterator[Row]:
    found = {(row.get("mean_of") or row["variant"], row["set"]): row for row in (*rows, *means)}
    for name, least, gain in zip(names, (0.95, 0.72), (0.02, -0.02), strict=False):
        ours, central = found[PRESET, name], found[BASELINE, name]
        yield must(f"{name}, accuracy", ours["accuracy"], ">=", least)
        yield must(f"{name}, CPU minutes", found[COST, name]["run_cpu_s"] / 60, "<=", 8.0)
        yield must(f"{name}, minus the central baseline", ours["accuracy"] - central["accuracy"], ">=", -0.02)
        better = max(ours["static"], ours["motion"])
        yield must(f"{name}, fusion minus the better stream", ours["accuracy"] - better, ">=", gain)
    name, ours = names[0], found[PRESET, names[0]]
    yield must(f"{name}, over the best worker alone", ours["accuracy"] - ours["best_alone"], ">=", 0.03)
    yield must(f"{name}, below all data pooled", ours["pooled"] - ours["accuracy"], "<=", 0.03)
    yield must(f"{name}, {NO_WEIGHTS}, accuracy", found[NO_WEIGHTS, name]["accuracy"], ">=", 0.85)
    yield must(f"{name}, {NO_WEIGHTS}, CPU minutes", found[f"{COST}, {NO_WEIGHTS}", name]["run_cpu_s"] / 60, "<=", 8.0)
