"""The preset `kinetics` on colour video: accuracy, speed, energy and memory. It takes about 90 CPU minutes.

Runs have five simulated workers, and share the frozen features. The best worker alone has one seed, and only its
round 0; the test clips choose it. Memory is that of five real workers with empty caches, on three clips a class.
Frames are compared on one training clip of each source, each left out in turn: eight must gain a point over four.
With --quick, the backbones are tiny and random.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import cast

import torch
from support.results import finish, must
from support.tiny_xclip import write_tiny_xclip

import neurofed
from benchmarks.pretrained import federation
from benchmarks.real_video.clip_sets import DIGITS, EXERCISES, FEW, FILMS, SAMPLE, unpack
from benchmarks.real_video.fusion import split_clips, train_alone
from benchmarks.real_video.gestures import ALONE, hold_out_all, open_model
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of
from neuro_engine.models.pretrained.source import find_xclip_source
from neuro_engine.models.pretrained.xclip.conversion import load_float_tower
from neuro_engine.models.pretrained.xclip.layout import SIZE
from workloads.data.dataset import file_splits
from workloads.own_data import Example, OwnData
from workloads.readers.clips.joint import FrameReader
from workloads.readers.videos import read_frames
from workloads.tclsta import WORKLOAD
from workloads.tclsta.fused.clips import create_reader
from workloads.tclsta.fused.frozen_streams import XclipStream
from workloads.tclsta.fused.model import FusedClassifier
from workloads.tclsta.fused.task import summarise_clips
from workloads.tclsta.pretrained.fusion import LinearHeads
from workloads.tclsta.pretrained.model import FINE_RIDGE
from workloads.tclsta.settings import Settings

PRESET = "kinetics"
_LEAST_ACCURACY = {EXERCISES: 0.88, FILMS: 0.76, FEW: 0.6}
_FIGURES = ("accuracy", "round_0", "last_round", "frozen_alone", "prediction_mj_modelled")
_TIMED_CLIPS, _ENERGY_CLIPS = 16, 3


def _validate_frames(settings: Settings, folder: Path, frames: int) -> Row:
    files = {file.parent: file.relative_to(folder) for file in sorted(folder.rglob("*.mp4"))}
    own = OwnData(folder, [Example(str(file), file.parts[0], False) for file in files.values()])
    reader = replace(create_reader(settings), frames=FrameReader(frames))
    stream = XclipStream(settings, FrameReader(frames))
    clips = file_splits(own, tuple(sorted({file.parts[0] for file in files.values()})), reader)
    (size,) = stream.summary_sizes.values()
    examples = summarise_clips(clips.train, reader, stream).read(range(len(files)))
    sessions = [([torch.tensor(clip[None, :size]) / 255], torch.tensor([label])) for clip, label in examples]
    heads = LinearHeads([size], clips.classes, balanced=False, ridge=FINE_RIDGE)
    heads.apply_totals(0, heads.compute_sums(0, sessions))
    scores, labels, _ = heads.leave_sessions_out(sessions)
    hits = (scores[..., 0] + heads.shares).argmax(1) == labels
    return {"validation_accuracy": float(hits.float().mean()), "clips": len(hits)}


def _compare_with_floats(settings: Settings, folder: Path) -> Row:
    """The float tower also skips the last block's patches. The first clip loads the weights, and is not timed."""
    stream = XclipStream(settings, reader := FrameReader())
    peer = load_float_tower(find_xclip_source(settings.frozen_backbone))
    files = sorted(folder.rglob("*.mp4"))
    ours, wanted, ours_s, peer_s = [], [], [], []
    for file in files[:: len(files) // _TIMED_CLIPS]:
        clip = torch.tensor(read_frames(file, reader.frames, SIZE, colour=True))[None]
        start_s = time.process_time()
        ours.append(stream.network.layers(clip).mean(1))
        ours_s.append((middle_s := time.process_time()) - start_s)
        wanted.append(peer.encode(clip).mean(1))
        peer_s.append(time.process_time() - middle_s)
    centre = torch.cat(wanted).mean(0)
    return {
        "centred_cosine": float(torch.cosine_similarity(torch.cat(ours) - centre, torch.cat(wanted) - centre).mean()),
        "clip_s": statistics.median(ours_s[1:]),
        "float_clip_s": statistics.median(peer_s[1:]),
        "speed": sum(peer_s[1:]) / sum(ours_s[1:]),
        "host_macs_counted": peer.layout.count_host_macs(reader.frames),
    }


def _train(parts: Path, seed: int, changed: Mapping[str, str]) -> Row:
    folder = parts.with_name(f"runs of {parts.name}") / "run"
    report = federation.simulate(federation.describe_run(PRESET, seed, changed, WORKLOAD.name), parts, folder).report
    files = sorted((parts / "test").rglob("*.mp4"))
    predictions = neurofed.predict(files[seed :: len(files) // _ENERGY_CLIPS], run=folder)
    return {
        "accuracy": report["final"]["accuracy"],
        "round_0": report["initial"]["accuracy"],
        "last_round": report["rounds"][-1]["accuracy"],
        "frozen_alone": _score_frozen_stream(folder, parts / "test"),
        "prediction_mj_modelled": 1e3 * statistics.mean(prediction.energy_j for prediction in predictions),
    }


def _score_frozen_stream(run: Path, test: Path) -> float:
    task, model = open_model(run)
    fused = cast(FusedClassifier, model)
    hold_out_all(task, test)
    hits = []
    for batch in task.test_batches():
        _, summaries = fused.split_input(batch.inputs)
        hits += (fused.compute_frozen_logits(fused.linear([summaries[0]])).argmax(1) == batch.targets).tolist()
    return statistics.fmean(hits)


def _score_best_alone(parts: Path, changed: Mapping[str, str]) -> Row:
    classes = ",".join(sorted(folder.name for folder in parts.glob("test/*/")))  # a worker may lack some
    settings = {**changed, "classes": classes, "local_epochs": "1"}
    work = parts.with_name(f"{parts.name} alone")
    reports = [train_alone(PRESET, 0, work, worker, 1, **settings) for worker in parts.glob("worker-*")]
    return {"accuracy": max(report["initial"]["accuracy"] for report in reports)}


def _measure(ledger: Ledger, work: Path, names: list[str], seeds: list[int], changed: Mapping[str, str]) -> None:
    settings = WORKLOAD.settings(PRESET, changed)
    parts = {(name, seed): split_clips(name, work, seed) for seed in seeds for name in names}
    small = split_clips(SAMPLE if FEW in names else DIGITS, work, 0)
    for name in names[:2]:
        for frames in (8, 4):
            validate = partial(_validate_frames, settings, unpack(name, work) / "train", frames)
            ledger.once({"variant": "frames", "set": name, "frames": frames}, validate)
    for (name, seed), folder in parts.items():
        ledger.once({"variant": PRESET, "set": name, "seed": seed}, partial(_train, folder, seed, changed))
    ledger.once({"variant": "conversion"}, partial(_compare_with_floats, settings, unpack(names[0], work) / "train"))
    run = federation.describe_run(PRESET, 0, changed, WORKLOAD.name)
    ledger.once({"variant": "real workers"}, partial(federation.run_in_processes, run, small))
    for name in names:
        ledger.once({"variant": ALONE, "set": name, "seed": 0}, partial(_score_best_alone, parts[name, 0], changed))


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    torch.set_num_threads(1)
    names, seeds = ([DIGITS], [0]) if options.quick else (list(_LEAST_ACCURACY), [0, 1, 2])
    ledger = Ledger.open(options.keep)
    with federation.open_work_folder(options.keep) as work:
        changed = {}
        if options.quick:
            changed = {"backbone": federation.write_tiny_backbone(work), "size": "16"}
            changed["frozen_backbone"] = str(write_tiny_xclip(work))
        _measure(ledger, work, names, seeds, changed)
    rows = ledger.everything()
    means: list[Row] = []
    targets = [
        must("speed of a clip's features over float32 in torch", mean_of(rows, "conversion", "speed"), ">=", 1.25),
        must("centred cosine to the float tower", mean_of(rows, "conversion", "centred_cosine"), ">=", 0.98),
        must("a worker's peak memory, MiB", mean_of(rows, "real workers", "worker_peak_mib"), "<=", 900.0),
    ]
    for name in names:
        mean = partial(mean_of, [row for row in rows if row.get("set") == name])
        figures = {figure: mean(PRESET, figure) for figure in _FIGURES}
        means.append({"mean_on": name, **figures, "best_alone": mean(ALONE)})
        targets.append(must(f"{name}, accuracy", figures["accuracy"], ">=", _LEAST_ACCURACY.get(name, 0.0)))
    finish(PRESET, options, seeds, [*means, *rows], targets, ("av",))


if __name__ == "__main__":
    main()
