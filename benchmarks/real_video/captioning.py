"""OA-BTG on msvd514: the preset `clip` on five private folders, plain baselines, and each part switched off.

Runs are those of `neurofed simulate`. All share the features of the clips. Intervals are 95 % of a bootstrap over the
test clips. That of a gain is for the difference of two variants with the same seeds.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import chain
from pathlib import Path
from typing import cast

import numpy as np
from sklearn.feature_extraction.text import CountVectorizer
from sklearn.preprocessing import normalize
from support.datasets import split_folder
from support.results import must
from support.tiny_clip import write_tiny_clip

from benchmarks.pretrained.federation import describe_run, run_in_processes, simulate, write_tiny_backbone
from benchmarks.pretrained.photos import WORKERS
from benchmarks.real_video import clip_sets
from benchmarks.support.ledger import Ledger, Row
from neurofed.api.run_folder import load_latest_checkpoint
from neurofed.local_fleet import TEST_FOLDER
from workloads.data.captions import Words, join_words
from workloads.own_data import CAPTIONS, OwnData, list_examples
from workloads.prediction import UNKNOWN_ABOVE
from workloads.training.parameters import load_state
from workloads.video_captioning import WORKLOAD
from workloads.video_captioning.pretrained.embedding_model import EmbeddingCaptioner, embed_clips
from workloads.video_captioning.pretrained.embedding_task import EmbeddingCaptioning
from workloads.video_captioning.pretrained.features import stack_features
from workloads.video_captioning.pretrained.task import PretrainedCaptioning
from workloads.video_captioning.text.ngrams import ORDERS, CaptionCorpus, bleu, count_ngrams, prepare_cider
from workloads.video_captioning.text.scores import find_best_constant

PRESET, NEAREST, CONSTANT = "preset", "5 nearest clips", "constant caption"
LEAST_CIDER = 0.80
AUTHORS_CIDER = 0.91
"""Of the captions that the paper's authors released for these test clips. They trained on 1200 clips."""
FORWARD = "without the backward graph"
SEARCHES: Mapping[str, tuple[Mapping[str, str], tuple[float, float]]] = {
    FORWARD: ({}, (1.0, 0.0)),
    "without the forward graph": ({}, (0.0, 1.0)),
    "without beam search": ({"beam": "1"}, (0.5, 0.5)),
    "without the word prior": ({"word_prior": "0"}, (0.5, 0.5)),
}
"""Settings and weights of the branches with which the preset's models write captions. They need no training."""
ONE_BRANCH: Mapping[str, Mapping[str, str]] = {
    "one branch without object regions": {"order": "frames"},
    "one branch without VLAD": {"order": "forward", "vlad": "false"},
    "one branch without hierarchical attention": {"order": "forward", "attend": "false"},
    "one branch without a graph": {"order": "unordered"},
}
"""These are trained with the first seed, and compared with `FORWARD`, because a second decoder gains by itself."""
_MEMORY_CLIPS = 16
"""The clips of the worker whose memory is measured: two batches."""
_NEIGHBOURS, _RESAMPLES, _SHOWN_CLIPS = 5, 10_000, 10


@dataclass(frozen=True)
class CaptionedSet:
    """A folder with `train`, `test` and `captions.csv`, and the preset and settings of all runs on it."""

    folder: Path
    preset: str
    settings: Mapping[str, str]

    def prepare(self, changes: Mapping[str, str]) -> PretrainedCaptioning:
        """A task with all training clips and the test clips."""
        task = cast(
            PretrainedCaptioning, WORKLOAD.prepare(WORKLOAD.settings(self.preset, {**self.settings, **changes}), 0)
        )
        task.use_own_data(OwnData(self.folder, list_examples(self.folder, task.settings.takes)))
        return task

    @cached_property
    def task(self) -> PretrainedCaptioning:
        """`prepare` for the preset."""
        return self.prepare({})

    def score(self, captions: Sequence[Words]) -> Row:
        """The scores of a caption for each test clip."""
        references, known = (
            self.task.data.test.references(),
            set(chain.from_iterable(self.task.data.train.references())),
        )
        return {
            "by_clip": prepare_cider(references).scores(captions),
            "bleu-4": bleu(CaptionCorpus(captions, references))[3],
            "repeated_share": float(np.mean([words in known for words in captions])),
            "captions": list(map(join_words, captions)),
        }

    def split(self, seed: int) -> Path:
        """The workers' folders, as `neurofed data split` makes them."""
        copy, parts = (self.folder.with_name(f"{self.folder.name}, {name}") for name in ("copy", "parts"))
        shutil.rmtree(parts, ignore_errors=True)
        shutil.copytree(self.folder, copy, dirs_exist_ok=True)  # a new hard link makes a file new to the cache
        for file in list(split_folder(copy, parts, "--workers", str(WORKERS), "--seed", str(seed)).glob("*/*/*")):
            file.unlink()
            file.symlink_to(self.folder / file.parent.name / file.name)
        shutil.rmtree(parts / TEST_FOLDER)  # only the last model sees the test clips
        return parts


def unpack(work: Path, preset: str, quick: bool) -> CaptionedSet:
    """The clips, in `work`. With `quick` they are generated, and the backbone is tiny."""
    if not quick:
        return CaptionedSet(clip_sets.unpack(clip_sets.CAPTIONED, work), preset, {})
    digits, folder = clip_sets.unpack(clip_sets.DIGITS, work), work / "captioned digits"
    rows = []
    for file in sorted(digits.rglob("*.mp4"))[::3]:
        name = f"{file.parts[-3]}/{file.name}"
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, folder / name)
        rows.append(f"{name},a digit moves {file.parent.name}")
    (folder / CAPTIONS).write_text("\n".join(rows))
    small = {"size": "32", "frames": "2", "rounds": "1", "local_epochs": "1", "vocabulary_size": "20"}
    if preset == "clip":
        return CaptionedSet(
            folder, preset, small | dict.fromkeys(("backbone", "text_tower"), str(write_tiny_clip(work)))
        )
    return CaptionedSet(folder, preset, small | {"backbone": write_tiny_backbone(work)})


def compute_features(clips: CaptionedSet) -> Row:
    """Fill the cache. The row's CPU time is that of converting the backbone, and of the features of all clips."""
    return {"clips": sum(len(part.read(range(len(part)))) for part in (clips.task.data.train, clips.task.data.test))}


def embed_captions(clips: CaptionedSet) -> Row:
    """Fill the cache with the embeddings of the training captions."""
    task = cast(EmbeddingCaptioning, clips.prepare({}))
    return {"captions": sum(len(task.embed_captions(index)) for index in range(len(task.data.train)))}


def measure_memory(clips: CaptionedSet) -> Row:
    """A worker's peak in the sums and one round, with real processes and empty caches. The others have one clip."""
    train, parts = clips.task.data.train, clips.folder.with_name("few captioned clips")
    shutil.rmtree(parts, ignore_errors=True)
    names = [TEST_FOLDER, *(f"worker-{number}" for number in range(WORKERS))]
    for index, name in zip(range(len(train)), names + names[-1:] * (_MEMORY_CLIPS - 1), strict=False):
        file = Path("test" if name == TEST_FOLDER else "train", train.find_path(index).name)
        (parts / name / file.parent).mkdir(parents=True, exist_ok=True)
        shutil.copy(train.find_path(index), parts / name / file)
        with (parts / name / CAPTIONS).open("a") as table:
            table.writelines(f"{file},{join_words(words)}\n" for words in train.captions(index))
    run = describe_run(clips.preset, 0, clips.settings, WORKLOAD.name)
    run.rounds = 1
    return {"worker_peak_mib": run_in_processes(run, parts)["worker_peak_mib"]}


def write_constant(clips: CaptionedSet) -> Row:
    """All test clips get the best of the 12 most frequent training captions."""
    data = clips.task.data
    best, _ = find_best_constant(list(chain.from_iterable(data.train.references())), data.test.references(), 12)
    return clips.score([tuple(best)] * len(data.test))


def write_nearest(clips: CaptionedSet) -> Row:
    """A test clip gets the most typical caption of its nearest training clips, which count by their similarity."""
    task = clips.task
    model, references = task.build_model(), task.data.train.references()
    train, test = (
        model.split_inputs(stack_features([clip.frames for clip in part.read(range(len(part)))]))
        for part in (task.data.train, task.data.test)
    )
    model.statistics.calibrate(train.means.mean(0).mean(0), train.means.mean(0).std(0))
    if isinstance(model, EmbeddingCaptioner):
        model.clip_mean.mean.copy_(embed_clips(train).mean(0))
    similarity = model.describe_clips(test).numpy() @ normalize(model.describe_clips(train).numpy()).T
    captions = list(chain.from_iterable(references))
    owners = np.repeat(np.arange(len(references)), list(map(len, references)))
    vectors = []
    for order in ORDERS:  # as in CIDEr
        counts = CountVectorizer(analyzer=partial(_list_ngrams, order=order)).fit_transform(captions)
        by_clip = CountVectorizer(analyzer=partial(_list_all_ngrams, order=order), binary=True).fit_transform(
            references
        )
        vectors.append(normalize(counts.multiply(np.log(len(references) / np.asarray(by_clip.sum(0)))).tocsr()))
    written = []
    for nearness in similarity:
        rows = np.flatnonzero(np.isin(owners, np.argsort(-nearness)[:_NEIGHBOURS]))
        votes = (nearness / np.bincount(owners))[owners[rows]]
        agreement = sum(part[rows] @ (part[rows].T @ votes) for part in vectors)
        written.append(captions[rows[np.argmax(agreement)]])
    return clips.score(written)


def _list_ngrams(words: Words, order: int) -> list[tuple[str, ...]]:
    return list(count_ngrams(words, order).elements())


def _list_all_ngrams(captions: Sequence[Words], order: int) -> list[tuple[str, ...]]:
    return [gram for words in captions for gram in count_ngrams(words, order)]


def train(clips: CaptionedSet, seed: int, changes: Mapping[str, str], folder: Path, *, trace: bool) -> Row:
    """Run a federation in `folder`. With `trace`, the row has its cost."""
    run = describe_run(clips.preset, seed, {**clips.settings, **changes}, WORKLOAD.name)
    run.trace, parts = trace, clips.split(seed)
    began_s = time.process_time()
    final = simulate(run, parts, folder).report["final"]
    run_cpu_s = time.process_time() - began_s
    cost = {
        "run_cpu_s": run_cpu_s,
        "energy_j_modelled": final["energy_j"],
        "backbone_j_modelled": final["backbone_j"],
        "host_macs_a_clip_counted": final["metrics"].get("host-macs/inference"),
    }
    return write_captions(clips, changes, folder) | (cost if trace else {})


def write_captions(
    clips: CaptionedSet, changes: Mapping[str, str], folder: Path, weights: tuple[float, ...] = ()
) -> Row:
    """The captions of the last model of the run in `folder`. By default its branches have equal weights."""
    task = clips.prepare(changes)
    model = task.build_model()
    load_state(model, load_latest_checkpoint(folder).model)
    model.weights = weights or model.weights
    return clips.score(task.write_captions(model, task.data.test))


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the targets. A run's CPU time is a sum: the features, the captions' embeddings, and seed 0."""
    clips = unpack(work, "clip", quick)
    texts = _measure_once(ledger, clips, "embeddings", 0, partial(embed_captions, clips))
    rows = compare_variants(ledger, clips, seeds, {} if quick else ONE_BRANCH)
    preset = rows[PRESET]
    preset["embeddings_cpu_s"] = texts["cpu_s"]
    if not quick:
        preset["worker_peak_mib"] = _measure_once(ledger, clips, "memory", 0, partial(measure_memory, clips))[
            "worker_peak_mib"
        ]
    cpu_min = (preset["run_cpu_s"] + preset["features_cpu_s"] + preset["embeddings_cpu_s"]) / 60
    return list(rows.values()), [
        must("msvd514, clip: CIDEr-D", preset["cider"], ">=", LEAST_CIDER),
        must("msvd514, clip: CIDEr-D above the 5 nearest clips", rows[NEAREST]["gain"], ">=", 0.15),
        must("msvd514, clip: a run with its features and embeddings, CPU min", cpu_min, "<=", 15),
        must("msvd514, clip: a worker's peak memory, MiB", preset.get("worker_peak_mib"), "<=", 900),
    ]


def _measure_once(ledger: Ledger, clips: CaptionedSet, variant: str, seed: int, function: partial[Row]) -> Row:
    return ledger.once({"variant": f"captions, {clips.preset}: {variant}", "seed": seed}, function, needed=True)


def compare_variants(
    ledger: Ledger, clips: CaptionedSet, seeds: Sequence[int], one_branch: Mapping[str, Mapping[str, str]]
) -> dict[str, Row]:
    """The rows of the preset, its `SEARCHES`, the baselines, and the models of `one_branch`, by variant."""
    measured, runs = dict[str, list[Row]](), clips.folder.with_name(f"captions, {clips.preset}")

    def once(variant: str, seed: int, function: partial[Row]) -> Row:
        row = _measure_once(ledger, clips, variant, seed, function)
        measured.setdefault(variant, []).append(row)
        return row

    features = _measure_once(ledger, clips, "features", 0, partial(compute_features, clips))
    for seed in seeds:
        folder = runs / f"seed-{seed}"
        once(PRESET, seed, partial(train, clips, seed, {}, folder, trace=seed == seeds[0]))
        for name, (changes, weights) in SEARCHES.items():
            once(name, seed, partial(write_captions, clips, changes, folder, weights))
    once(NEAREST, 0, partial(write_nearest, clips))
    once(CONSTANT, 0, partial(write_constant, clips))
    for name, changes in one_branch.items():
        once(name, seeds[0], partial(train, clips, seeds[0], changes, runs / "part", trace=False))
    rows = {name: summarise(name, each) for name, each in measured.items()}
    for name in measured.keys() - {PRESET}:
        whole = measured[FORWARD][:1] if name in one_branch else measured[PRESET]
        rows[name] |= compare_captions(whole, measured[name])
    first = measured[PRESET][0]
    rows[PRESET] |= {name: first[name] for name in first if name.endswith(("_cpu_s", "_modelled", "_counted"))}
    rows[PRESET]["warned_share"] = _measure_warnings(clips, runs / f"seed-{seeds[0]}")
    rows[PRESET] |= {"features_cpu_s": features["cpu_s"], "first_test_clips": _list_examples(clips, first["captions"])}
    quoted = {"variant": "the authors' captions, 1200 training clips (quoted)", "cider": AUTHORS_CIDER}
    return {**rows, "quoted": quoted}


def compare_captions(rows: Sequence[Row], baseline: Sequence[Row]) -> Row:
    """The gain in CIDEr-D over a baseline, clip by clip. Each variant has a row for each seed."""
    gains = _average(rows) - _average(baseline)
    return {"gain": float(gains.mean()), "gain_interval": _find_interval(gains)}


def summarise(variant: str, rows: Sequence[Row]) -> Row:
    """The scores of a variant over its seeds."""
    return {
        "variant": variant,
        "cider": float(_average(rows).mean()),
        "cider_interval": _find_interval(_average(rows)),
        "cider_by_seed": [float(np.mean(row["by_clip"])) for row in rows],
        "bleu-4": float(np.mean([row["bleu-4"] for row in rows])),
        "repeated_share": float(np.mean([row["repeated_share"] for row in rows])),
        "different_captions": float(np.mean([len(set(row["captions"])) for row in rows])),
        "commits": sorted({row["commit"] for row in rows}),
    }


def _average(rows: Sequence[Row]) -> np.ndarray:
    """Each test clip's CIDEr-D, as the mean over the seeds."""
    return np.asarray(np.mean([row["by_clip"] for row in rows], 0))


def _find_interval(by_clip: np.ndarray) -> list[float]:
    means = np.random.default_rng(0).choice(by_clip, (_RESAMPLES, len(by_clip))).mean(1)
    return [float(end) for end in np.quantile(means, (0.025, 0.975))]


def _measure_warnings(clips: CaptionedSet, folder: Path) -> float:
    """The share of the test clips that the model of a run marks as unlike those of the training."""
    model, test = clips.task.build_model(), clips.task.data.test
    load_state(model, load_latest_checkpoint(folder).model)
    means = model.split_inputs(stack_features([clip.frames for clip in test.read(range(len(test)))])).means.mean(0)
    scores = model.statistics.unknown_scores(means)
    return 0.0 if scores is None else float((scores > UNKNOWN_ABOVE).float().mean())


def _list_examples(clips: CaptionedSet, captions: Sequence[str]) -> list[Row]:
    """The first test clips by name, each with its caption and its first reference."""
    test = clips.task.data.test
    first = sorted(range(len(test)), key=test.find_path)[:_SHOWN_CLIPS]
    return [
        {"clip": test.find_path(n).name, "caption": captions[n], "reference": join_words(test.captions(n)[0])}
        for n in first
    ]
