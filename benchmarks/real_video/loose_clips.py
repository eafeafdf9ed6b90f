"""The preset `loose` on spliced clips of 10 s, beside `fine-tuned`. It takes two hours of CPU.

Each of five workers has one person's gestures, or a fifth of the exercises. The seed chooses the classes, the filler
and the places. The baseline without attention is the trained model's mean head. That with true times trains on each
clip's true window. Test clips choose the best worker by its sums, whether training helps these two baselines, and
their heads, which favours them.

Training rounds are judged on the training people: three train, and two are scored. --quick leaves all this out.
"""

from __future__ import annotations

import csv
import os
import statistics
import zlib
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import numpy as np
import torch
from support.results import must
from torch import Tensor

import neurofed
from benchmarks.pretrained.federation import describe_run, simulate
from benchmarks.pretrained.photos import WORKERS
from benchmarks.real_video import clip_sets
from benchmarks.real_video.clip_sets import EXERCISES, GESTURES
from benchmarks.real_video.gestures import VALIDATORS
from benchmarks.real_video.loose_sets import LOOSE, TIGHT, TIMES_FILE, splice
from benchmarks.real_video.motion_twins import train_round
from benchmarks.support.ledger import Ledger, Row, mean_of, summarise
from neurofed import metrics
from neurofed.api.trained_model import load_from_run
from workloads.data.private.disk_cache import LIMIT_VARIABLE
from workloads.data.private.split import partition_folder, write_partition
from workloads.own_data import Array, OwnData, list_examples
from workloads.readers.clips.windows import PARTS, WINDOWS
from workloads.readers.videos import Video
from workloads.tclsta import WORKLOAD
from workloads.tclsta.loose import sums
from workloads.tclsta.loose.model import HEADS, WindowClassifier
from workloads.tclsta.loose.task import LooseTask
from workloads.tclsta.loose.windows import convert_iou
from workloads.tclsta.settings import Settings
from workloads.training.parameters import load_state

OURS, BASELINE, ON_TIGHT, ROUNDS = "loose", "fine-tuned", "loose, on the tight clips", "training rounds, on validation"
_ENERGY_CLIPS = 10
_RIGHT_IOU = 0.5
_BASELINE_FACTORS = ((1, 0), (1, 1))
_Times = dict[tuple[str, ...], tuple[float, float]]


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """Measure what the ledger does not have yet."""
    if quick:
        return [], []
    os.environ.setdefault(LIMIT_VARIABLE, "8192")  # all workers and seeds share one cache
    rows = [ledger.once(key, job, needed=True) for key, job in _list_jobs(work, seeds)]
    by_set = {name: [row for row in rows if row["set"] == f"loose {name}"] for name in (GESTURES, EXERCISES)}
    table = []
    for name, own in by_set.items():
        lines = summarise([{key: value for key, value in row.items() if key != "set"} for row in own])
        table += [{"set": f"loose {name}", **line} for line in lines]
    ours, baseline = (mean_of(by_set[GESTURES], one, "prediction_j_modelled") for one in (OURS, BASELINE))
    return table, [
        must("loose gestures, accuracy", mean_of(by_set[GESTURES], OURS), ">=", 0.5),
        must("loose on the tight gestures, accuracy", mean_of(by_set[GESTURES], ON_TIGHT), ">=", 0.84),
        must(
            "modelled energy of a prediction of loose over fine-tuned", ours and baseline and ours / baseline, "<=", 15
        ),
    ]


def _list_jobs(work: Path, seeds: Sequence[int]) -> Iterator[tuple[Row, Callable[[], Row]]]:
    for name in (GESTURES, EXERCISES):
        for seed in seeds:
            jobs: dict[str, Callable[[str, Path, int], Row]] = {OURS: _compare}
            jobs[BASELINE] = partial(_train, BASELINE, LOOSE)
            if name == GESTURES:
                jobs |= {ON_TIGHT: partial(_train, OURS, TIGHT), ROUNDS: _try_rounds}
            for variant, job in jobs.items():
                yield {"variant": variant, "set": f"loose {name}", "seed": seed}, partial(job, name, work, seed)


def _divide(name: str, clips: Path) -> Path:
    parts = clips.with_name(f"{clips.name} parts")
    if name == GESTURES:
        return clip_sets.give_each_person_a_worker(clips, parts)
    if not parts.exists():
        workers = [f"worker-{number}" for number in range(WORKERS)]
        division = partition_folder(clips, workers, "iid", 0, alpha=1, classes=1, stated={"sessions": "per-class"})
        write_partition(division, parts, lambda: None)
    return parts


def _train(preset: str, kind: str, name: str, work: Path, seed: int) -> Row:
    folder = splice(name, work, seed)
    parts = _divide(name, folder / kind)
    run = simulate(describe_run(preset, seed, {}, WORKLOAD.name), parts, folder / f"{preset}-{kind}")
    files = sorted((parts / "test").rglob("*.mp4"))
    predictions = neurofed.predict(files[:: len(files) // _ENERGY_CLIPS], run=folder / f"{preset}-{kind}")
    return {
        **_read_accuracies(run),
        "prediction_j_modelled": statistics.mean(prediction.energy_j for prediction in predictions),
    }


def _read_accuracies(run: neurofed.Run) -> Row:
    """The clips that the workers hold out decide whether the result is that of round 0 or of the last round."""
    return {
        "accuracy": run.report["final"]["accuracy"],
        "round_0": run.report["initial"][metrics.ACCURACY],
        "last_round": run.report["rounds"][-1]["metrics"][metrics.ACCURACY],
    }


class _Folder(LooseTask):
    """The task on all clips of a folder.

    Attributes:
        ious: (clips, windows) how well each window fits the target.
        true_windows: the window that trains, by a checksum of its clip. If it is empty, attention chooses.
    """

    def __init__(self, settings: Settings, seed: int, path: Path, times: _Times) -> None:
        super().__init__(settings, seed)
        examples = [example._replace(held_out=path.name == "test") for example in list_examples(path, settings.takes)]
        self.use_own_data(OwnData(path, examples))
        self.ious = _compute_ious([path / example.path for example in examples], times)
        self.true_windows: dict[int, int] = {}

    def iter_clips(self) -> Iterator[tuple[Array, int]]:
        for index in range(len(self.data.train)):
            yield from self.data.train.read([index])

    def list_features(self, model: WindowClassifier) -> list[sums.Clip]:
        find = self.create_feature_finder(model)
        return [sums.Clip(find(clip), label) for clip, label in self.iter_clips()]

    def use_true_times(self) -> None:
        for (clip, _), ious in zip(self.iter_clips(), self.ious, strict=True):
            self.true_windows[zlib.crc32(clip[0].data)] = int(ious.argmax())

    def _choose_window(self, clip: Array, label: int, rng: np.random.Generator) -> int:
        if self.true_windows:
            return self.true_windows[zlib.crc32(clip[0].data)]
        return super()._choose_window(clip, label, rng)

    @torch.no_grad()
    def extract_test_features(self, model: WindowClassifier) -> Tensor:
        return torch.cat([model.extract_windows(batch.inputs) for batch in self.test_batches()])

    @torch.no_grad()
    def score_heads(self, model: WindowClassifier, features: Tensor, factors: Sequence[Sequence[float]]) -> float:
        """The best accuracy among some factors on the attention head and the mean head. The model keeps the last."""
        accuracies = []
        for pair in factors:
            model.head_factors.copy_(torch.tensor(pair))
            accuracies.append(np.mean(model.compute_logits(features).argmax(1).numpy() == self.data.test.labels))
        return float(max(accuracies))


def _compute_ious(files: Sequence[Path], times: _Times) -> Tensor:
    targets = torch.tensor([times[_identify_clip(file)] for file in files])
    targets /= torch.tensor([_read_length_s(file) for file in files])[:, None]
    starts, ends = torch.tensor(WINDOWS).T / PARTS
    shared = (torch.minimum(ends, targets[:, 1:]) - torch.maximum(starts, targets[:, :1])).clamp_min(0)
    joined: Tensor = ends - starts + targets.diff() - shared
    return torch.div(shared, joined).float()


def _read_times(file: Path) -> _Times:
    rows = csv.DictReader(file.read_text().splitlines())
    return {_identify_clip(Path(row["file"])): (float(row["start"]), float(row["end"])) for row in rows}


def _identify_clip(file: Path) -> tuple[str, ...]:
    """Class, session and name. A split puts the class before a session that belongs to one class."""
    label, session, name = file.parts[-3:]
    return label, session.removeprefix(f"{label}-"), name


def _read_length_s(file: Path) -> float:
    with Video(file, 1) as video:
        return video.length_s


@torch.no_grad()
def _fit(model: WindowClassifier, workers: Sequence[_Folder]) -> WindowClassifier:
    """The round of sums in this process, without the detector."""
    clips = [clip for worker in workers for clip in worker.list_features(model.eval())]
    workers[0].apply_totals(model, 0, sums.compute_sums(model, 0, [clips]))
    if workers[0].true_windows:
        weights = convert_iou(torch.cat([worker.ious for worker in workers]))
        totals = model.statistics.sum_weighted((*clip, own) for clip, own in zip(clips, weights, strict=True))
        model.load_head(HEADS - 1, model.statistics.fit_weighted(totals))
        return model
    for step in range(sums.FIRST_WEIGHTED_STEP, len(sums.list_sizes(model))):
        workers[0].apply_totals(model, step, sums.compute_sums(model, step, [clips]))
    return model


def _compare(name: str, work: Path, seed: int) -> Row:
    """A run of the preset, and its baselines."""
    row = _train(OURS, LOOSE, name, work, seed)
    folder = splice(name, work, seed)
    parts, trained = _divide(name, folder / LOOSE), load_from_run(f"{OURS}-{LOOSE}", folder)
    open_folder = partial(_Folder, trained.settings, seed, times=_read_times(folder / TIMES_FILE))
    workers = [open_folder(worker) for worker in sorted(parts.glob("worker-*"))]
    test = open_folder(parts / "test")
    load_state(model := test.build_model().eval(), trained.weights)
    row |= _describe_model(model, test)
    first_features = test.extract_test_features(test.build_model().eval())

    def score_sums(members: Sequence[_Folder]) -> float:
        return test.score_heads(_fit(test.build_model(), members), first_features, _BASELINE_FACTORS)

    best = max(([worker] for worker in workers), key=score_sums)
    row["best_worker_alone"] = max(score_sums(best), _score_rounds(best, test))
    for worker in workers:
        worker.use_true_times()
    return {**row, "true_times": max(score_sums(workers), _score_rounds(workers, test))}


@torch.no_grad()
def _describe_model(model: WindowClassifier, test: _Folder) -> Row:
    features = test.extract_test_features(model)
    unknown_scores = model.statistics.unknown_scores(features)
    attended = torch.stack([model.attend(clip[None]).argmax() for clip in features])
    return {
        "confidence": float(model.compute_logits(features).softmax(1).amax(1).mean()),
        "unknown_share": None if unknown_scores is None else float((unknown_scores.mean(1) > 1).float().mean()),
        "mean_head_factor": float(model.head_factors[1] / model.head_factors[0]),
        "right_place": float((test.ious.gather(1, attended[:, None]) >= _RIGHT_IOU).float().mean()),
        "without_attention": test.score_heads(model, features, [(0, 1)]),
    }


def _score_rounds(workers: Sequence[_Folder], test: _Folder) -> float:
    model = _fit(test.build_model(), workers)
    for round_number in range(1, test.settings.rounds + 1):
        train_round(model, workers, round_number)
    _fit(model, workers)
    return test.score_heads(model, test.extract_test_features(model), _BASELINE_FACTORS)


def _try_rounds(name: str, work: Path, seed: int) -> Row:
    folder = splice(name, work, seed)
    parts = clip_sets.give_each_person_a_worker(folder / LOOSE, folder / "three people", VALIDATORS)
    run = describe_run(OURS, seed, {}, WORKLOAD.name)
    run.workers -= len(VALIDATORS)
    return _read_accuracies(simulate(run, parts, folder / "validation"))
