"""The preset `loose` on spliced clips of 10 s, beside `fine-tuned`. It takes an hour of CPU.

Each of five workers has one person's gestures, or a fifth of the exercises. The seed chooses the classes, the filler
and the places. The baselines without attention and with true times are other heads on the same features. The best
worker alone is chosen on the test clips, which favours that baseline.

Training rounds on the chosen windows are tried on the training people: three train, and two are scored. --quick leaves
all this out.
"""

from __future__ import annotations

import csv
import shutil
import statistics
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
from benchmarks.real_video.motion_twins import PLAIN, train_twin
from benchmarks.support.ledger import Ledger, Row, mean_of, summarise
from neurofed import metrics
from neurofed.api.trained_model import load_from_run
from workloads.data.private.split import partition_folder, write_partition
from workloads.data.videos import Video
from workloads.own_data import OwnData, list_examples
from workloads.task import evaluation_mode
from workloads.tclsta import WORKLOAD
from workloads.tclsta.loose import sums
from workloads.tclsta.loose.model import HEADS, WindowClassifier, extract_features
from workloads.tclsta.loose.task import LooseTask
from workloads.tclsta.loose.windows import PARTS, PREDICTION_WINDOWS, WINDOWS, convert_iou
from workloads.tclsta.settings import Settings
from workloads.training.parameters import load_state

OURS, BASELINE, ON_TIGHT, ROUNDS = "loose", "fine-tuned", "loose, on the tight clips", "training rounds, on validation"
_ENERGY_CLIPS = 10
_RIGHT_IOU = 0.5


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """Measure what the ledger does not have yet."""
    if quick:
        return [], []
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
            jobs: dict[str, Callable[[str, Path, int], Row]] = {OURS: _compare_heads}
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
        "accuracy": run.report["final"]["accuracy"],
        "round_0": run.report["initial"][metrics.ACCURACY],
        "prediction_j_modelled": statistics.mean(prediction.energy_j for prediction in predictions),
    }


class _Folder:
    """The features of all clips in a folder."""

    def __init__(self, settings: Settings, path: Path) -> None:
        examples = [example._replace(held_out=False) for example in list_examples(path, settings.takes)]
        self.files = [path / example.path for example in examples]
        self.task = LooseTask(settings, 0)
        self.task.use_own_data(OwnData(path, examples))
        self.clips = [sums.Clip(torch.tensor(x).float(), y) for x, y in self.task.data.train.read(range(len(examples)))]

    def list_inputs(self) -> list[Tensor]:
        return [clip.features[:PREDICTION_WINDOWS].reshape(1, 1, -1) for clip in self.clips]

    @torch.no_grad()
    def score(self, model: WindowClassifier, head_factors: Sequence[float] = ()) -> float:
        """The accuracy, perhaps with other factors on the attention head and the mean head."""
        kept = model.head_factors.clone()
        model.head_factors.copy_(torch.tensor(head_factors) if head_factors else kept)
        answers = model(torch.cat(self.list_inputs(), 1)).argmax(1)
        model.head_factors.copy_(kept)
        return float(np.mean(answers.numpy() == [clip.label for clip in self.clips]))

    def compute_ious(self, times: dict[tuple[str, ...], tuple[float, float]]) -> Tensor:
        """(clips, windows): how well each window fits the target."""
        targets = torch.tensor([times[_identify_clip(file)] for file in self.files])
        targets /= torch.tensor([_read_length_s(file) for file in self.files])[:, None]
        starts, ends = torch.tensor(WINDOWS).T / PARTS
        shared = (torch.minimum(ends, targets[:, 1:]) - torch.maximum(starts, targets[:, :1])).clamp_min(0)
        joined: Tensor = ends - starts + targets.diff() - shared
        return torch.div(shared, joined).float()


def _identify_clip(file: Path) -> tuple[str, ...]:
    """Class, session and name. A split puts the class before a session that belongs to one class."""
    label, session, name = file.parts[-3:]
    return label, session.removeprefix(f"{label}-"), name


def _read_length_s(file: Path) -> float:
    with Video(file, 1) as video:
        return video.length_s


def _fit(folders: Sequence[_Folder]) -> WindowClassifier:
    """The round of sums, in this process."""
    model = folders[0].task.build_model().eval()
    groups = [[clip] for folder in folders for clip in folder.clips]
    for step in range(len(sums.list_sizes(model))):
        sums.apply_totals(model, step, sums.compute_sums(model, step, groups))
    return model


@torch.no_grad()
def _compare_heads(name: str, work: Path, seed: int) -> Row:
    """A run of the preset, and the baselines that share its features."""
    row = _train(OURS, LOOSE, name, work, seed)
    folder = splice(name, work, seed)
    parts, trained = _divide(name, folder / LOOSE), load_from_run(f"{OURS}-{LOOSE}", folder)
    workers = [_Folder(trained.settings, worker) for worker in sorted(parts.glob("worker-*"))]
    test = _Folder(trained.settings, parts / "test")
    load_state(model := test.task.build_model().eval(), trained.weights)
    with (folder / TIMES_FILE).open() as stream:
        times = {
            _identify_clip(Path(one["file"])): (float(one["start"]), float(one["end"]))
            for one in csv.DictReader(stream)
        }
    logits, unknown_scores = model.classify(torch.cat(test.list_inputs(), 1))
    attended = torch.stack([model.attend(x).argmax() for x in test.list_inputs()])
    row |= {
        "confidence": float(logits.softmax(1).amax(1).mean()),
        "unknown_share": float((unknown_scores > 1).float().mean()) if unknown_scores is not None else None,
        "mean_head_factor": float(model.head_factors[1] / model.head_factors[0]),
        "right_place": float((test.compute_ious(times).gather(1, attended[:, None]) >= _RIGHT_IOU).float().mean()),
        "without_attention": test.score(model, (0, 1)),
        "best_worker_alone": max(test.score(_fit([worker]), f) for worker in workers for f in ((1, 0), (1, 1))),
    }
    timed = _fit(workers)
    weighted = (zip(worker.clips, convert_iou(worker.compute_ious(times)), strict=True) for worker in workers)
    totals = timed.statistics.sum_weighted((*clip, weights) for own in weighted for clip, weights in own)
    timed.load_head(HEADS - 1, timed.statistics.fit_weighted(totals))
    return {**row, "true_times": max(test.score(timed, factors) for factors in ((1, 0), (1, 1)))}


def _try_rounds(name: str, work: Path, seed: int) -> Row:
    """Fine-tune the stages on each training clip's most attended window, and fit the heads to their features."""
    folder = splice(name, work, seed)
    parts = clip_sets.give_each_person_a_worker(folder / LOOSE, folder / "three people", VALIDATORS)
    classes = {"classes": ",".join(sorted({path.name for path in parts.glob("*/*/")}))}
    settings = WORKLOAD.settings(OURS, classes)
    workers = [_Folder(settings, worker) for worker in sorted(parts.glob("worker-*"))]
    validation = _Folder(settings, parts / "test")
    frozen = _fit(workers)
    row = {"sums_only": validation.score(frozen)}
    cut = folder / "chosen windows"
    shutil.rmtree(cut, ignore_errors=True)
    for number, worker in enumerate(workers):
        _write_chosen_windows(frozen, worker, cut / f"worker-{number}")
    stages = train_twin(PLAIN, WORKLOAD.settings(BASELINE, classes), cut, seed).layers["stages"]
    with evaluation_mode(stages):
        for one in (*workers, validation):
            images = (one.task.encode_maps(one.task.reader(file)[None]) for file in one.files)
            features = (extract_features(stages, x)[0].float() for x in images)
            one.clips = [clip._replace(features=x) for clip, x in zip(one.clips, features, strict=True)]
    return {**row, "accuracy": validation.score(_fit(workers))}


@torch.no_grad()
def _write_chosen_windows(model: WindowClassifier, worker: _Folder, target: Path) -> None:
    """A folder with the worker's clips, and a table of times. All of them train."""
    rows: list[Sequence[object]] = [("file", "start", "end", "label")]
    (target / "test").mkdir(parents=True)
    (target / "train").mkdir()
    for number, (file, clip) in enumerate(zip(worker.files, worker.clips, strict=True)):
        window = WINDOWS[int(sums.weigh_windows(model, clip, HEADS - 1).argmax())]
        (target / f"train/{number}.mp4").symlink_to(file)
        rows.append((f"train/{number}.mp4", *np.multiply(window, _read_length_s(file) / PARTS), file.parts[-3]))
    with (target / "labels.csv").open("w", newline="") as stream:
        csv.writer(stream).writerows(rows)
