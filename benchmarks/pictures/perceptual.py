"""The converted Real-ESRGAN on noisy photos, and five workers that fine-tune it on a real camera's pairs (City100).

A federation is `neurofed run --preset perceptual`, with a process for each worker and 14 pairs each. The ten validation
pairs choose its model. Scores are on the 20 test pairs. The noisy photos are the middle 192 pixels of BSD200's last 50,
reduced, with noise of 5 grey levels and JPEG of quality 60. The ranking compares the texture score with LPIPS and DISTS
over all rounds of the first run and the other networks, on the validation pairs. A plain loop trains the best worker
alone with as many steps as the five. The peers in ONNX Runtime get 256 x 256 pixels.
It takes about 20 CPU minutes.

python -m benchmarks.pictures.perceptual --judges FOLDER [--json FILE] [--keep FILE]

`benchmarks.pictures.judges` says what FOLDER has. With --quick, it only converts a tiny network.
"""

from __future__ import annotations

import shutil
import statistics
import sys
import tempfile
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

import numpy as np
import torch
from scipy.stats import spearmanr  # type: ignore[import-untyped]
from support.esrgan_source import SourceEsrgan, find_weights
from support.places import data_folder
from support.results import finish, must

import neurofed
from benchmarks.pictures.integer import model_energy
from benchmarks.pictures.judges import Judges
from benchmarks.pictures.perceptual_twins import train_twin
from benchmarks.pictures.shipped import read_photos, run_upscale, write_mosaic
from benchmarks.support.commands import time_command
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of, summarise
from benchmarks.support.snn import timing
from workloads.readers.images import read_image, to_bytes
from workloads.super_resolution.esrgan.losses import measure_texture_db
from workloads.super_resolution.integer.model import IntegerUpscaler
from workloads.super_resolution.loading import load_network
from workloads.super_resolution.photos.degradation import compress_jpeg
from workloads.super_resolution.photos.images import Image, generate_leaves
from workloads.super_resolution.photos.pairs import ImagePair
from workloads.super_resolution.photos.quality import measure_psnr
from workloads.super_resolution.photos.resize import shrink
from workloads.super_resolution.photos.upsampling import Upsampler, upsample_bicubic
from workloads.super_resolution.settings import FAST_NETWORKS

SEEDS = (0, 1, 2)
MOST_LPIPS = 0.18
FEDERATED, CONVERTED, SOURCE = "five workers", "realesrgan", "Real-ESRGAN without spikes"
ALONE, _SPEED, _COMMAND = "best worker alone", "speed", "upscale of one megapixel"
_WORKERS, _SIDE, _TIMED_SIDE = 5, 192, 256


def read_camera_pairs(part: str) -> list[ImagePair]:
    """Those of `train`, `val` or `test`."""
    files = sorted((data_folder() / "sr/city100" / part / "HR").iterdir())
    return [ImagePair(read_image(file), read_image(file.parents[1] / "LR" / file.name)) for file in files]


def cut_middle(photo: Image) -> Image:
    """The middle 192 pixels."""
    top, left = ((side - _SIDE) // 8 * 4 for side in photo.shape[:2])
    return photo[top : top + _SIDE, left : left + _SIDE]


def make_noisy_pairs() -> list[ImagePair]:
    """See the module."""
    rng, pairs = np.random.default_rng(0), []
    for original in map(cut_middle, read_photos()[-50:]):
        low = shrink(original, 4)
        pairs.append(ImagePair(original, compress_jpeg(to_bytes(low + 5 * rng.standard_normal(low.shape)), 60)))
    return pairs


def score(judges: Judges, enlarge: Upsampler, pairs: Sequence[ImagePair], *, dists: bool = True) -> Row:
    """The means of all scores. DISTS takes longest."""
    results = [(to_bytes(enlarge(low)), original) for original, low in pairs]
    row = {
        "psnr_db": statistics.mean(measure_psnr(*result) for result in results),
        "texture_db": statistics.mean(measure_texture_db(*result) for result in results),
        "lpips": statistics.mean(judges.measure_lpips(*result) for result in results),
    }
    return row | ({"dists": statistics.mean(judges.measure_dists(*result) for result in results)} if dists else {})


def write_parts(parts: Path) -> None:
    """The workers' folders. Each holds out two of the validation pairs."""
    for part, target in (("train", "train"), ("val", "test")):
        for side in ("HR", "LR"):
            for index, file in enumerate(sorted((data_folder() / "sr/city100" / part / side).iterdir())):
                folder = parts / f"worker-{index % _WORKERS}" / target / side
                folder.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(file, folder / file.name)


def federate(judges: Judges, work: Path, weights: Path, seed: int) -> Row:
    """Train with all workers, and score the model that the run keeps."""
    run = work / "runs" / str(seed)
    shutil.rmtree(run, ignore_errors=True)
    command = [sys.executable, "-m", "neurofed", "run", "--workload=super-resolution", "--preset=perceptual"]
    command += [f"--data={work / 'parts'}", f"--seed={seed}", f"--set=workload.backbone={weights}"]
    cpu_s = time_command([*command, f"--out={run.parent}", f"--run-id={run.name}"])
    return {**score(judges, _open_enlarger(run), read_camera_pairs("test")), "run_cpu_s": cpu_s}


def _open_enlarger(run: Path, *choice: int) -> Upsampler:
    model = neurofed.open_run(run).model(*choice)
    assert isinstance(model, IntegerUpscaler)
    return model.build_enlarger()


def compare_rankings(judges: Judges, networks: Mapping[str, Upsampler], run: Path) -> Row:
    """Spearman's correlation of a score with each judge, over the networks and the run's stored rounds."""
    rounds = sorted(int(file.stem.rpartition("-")[2]) for file in run.glob("checkpoints/*.safetensors"))
    enlargers = [*networks.values(), *(_open_enlarger(run, number) for number in rounds if number)]
    rows = [score(judges, enlarge, read_camera_pairs("val")) for enlarge in enlargers]
    correlations: Row = {"models": len(rows)}
    for ours in ("texture_db", "psnr_db"):
        for judge in ("lpips", "dists"):
            found = spearmanr([row[ours] for row in rows], [-row[judge] for row in rows])
            correlations[f"{ours}_with_{judge}"] = float(found.statistic)
    return correlations


def enlarge_with_source(source: SourceEsrgan, low: Image) -> np.ndarray:
    """The result (4 h, 4 w, 3), where white is 255."""
    pixels: np.ndarray = source(torch.tensor(low).movedim(2, 0)[None] / 255)[0].movedim(0, 2).numpy()
    return 255 * pixels


def measure(ledger: Ledger, judges: Judges, networks: Mapping[str, Upsampler], work: Path, weights: Path) -> None:
    """Add the rows that the ledger lacks."""
    write_parts(work / "parts")
    for seed in SEEDS:
        ledger.once({"variant": f"camera, {FEDERATED}", "seed": seed}, partial(federate, judges, work, weights, seed))
    camera, noisy = read_camera_pairs("test"), make_noisy_pairs()
    for name, enlarge in networks.items():
        ledger.once({"variant": f"camera, {name}", "seed": 0}, partial(score, judges, enlarge, camera))
        ledger.once({"variant": f"noisy, {name}", "seed": 0}, partial(score, judges, enlarge, noisy, dists=False))
    ledger.once({"variant": "ranking", "seed": 0}, partial(compare_rankings, judges, networks, work / "runs/0"))


def measure_twins(ledger: Ledger, judges: Judges, parts: Path, weights: Path) -> None:
    """Add the rows of the plain loop. The validation pairs choose the worker, in trials with its own steps."""
    folders, validation = sorted(parts.glob("worker-*")), read_camera_pairs("val")

    def rate(enlarge: Upsampler) -> float:
        return statistics.mean(measure_texture_db(enlarge(low), original) for original, low in validation)

    def choose_worker() -> Row:
        ratings = [rate(train_twin([folder], weights, SEEDS[0], rate)) for folder in folders]
        return {"worker": ratings.index(max(ratings))}

    def train_alone(folder: Path, seed: int) -> Row:
        enlarge = train_twin([folder], weights, seed, rate, length_factor=len(folders))
        return score(judges, enlarge, read_camera_pairs("test"))

    best = folders[ledger.once({"variant": "trials alone", "seed": SEEDS[0]}, choose_worker, needed=True)["worker"]]
    for seed in SEEDS:
        ledger.once({"variant": f"camera, {ALONE}", "seed": seed}, partial(train_alone, best, seed))


def measure_command(weights: Path, work: Path) -> Row:
    """`neurofed upscale` on a photo of one megapixel, with its start."""
    photo = write_mosaic(work / "large.jpg", read_photos()[-50:], (1000, 1000))
    cpu_s, peak_mb = run_upscale(photo, f"--model={weights}")
    return {"command_cpu_s": cpu_s, "peak_mb": peak_mb}


def measure_speed(ours: Upsampler, weights: Path, work: Path) -> Row:
    """Our speed over the source in ONNX Runtime. The faster of its two formats for int8 counts."""
    from benchmarks.support.onnx_peers import open_peers

    low = read_image(write_mosaic(work / "timed.jpg", read_photos()[-50:], (_TIMED_SIDE, _TIMED_SIDE)))
    peers = open_peers(SourceEsrgan(weights), [(torch.tensor(low).movedim(2, 0)[None] / 255).contiguous()], work)
    timings = timing.time_in_turns({"ours": partial(ours, low), **peers}, rounds=5, passes=1)
    speeds = {name: timing.ratio(timings[name], timings["ours"]) for name in peers}
    return {
        "cpu_s_per_megapixel": statistics.median(timings["ours"].cpu_s) / (4 * _TIMED_SIDE / 1000) ** 2,
        "speed_over_float32": speeds.pop("float32"),
        "speed_over_int8": min(speeds.values()),
    }


def list_targets(rows: Sequence[Row]) -> list[Row]:
    """The `must` rows."""
    federated = partial(mean_of, rows, f"camera, {FEDERATED}")
    return [
        must("noisy photos, LPIPS of the conversion", mean_of(rows, f"noisy, {CONVERTED}", "lpips"), "<=", 0.355),
        must("camera, LPIPS after the federation", federated("lpips"), "<=", MOST_LPIPS),
        must("camera, DISTS after the federation", federated("dists"), "<=", 0.18),
        must("camera, PSNR after the federation, dB", federated("psnr_db"), ">=", 28.0),
        must("CPU s of a run", federated("run_cpu_s"), "<=", 300),
        must("speed over the source with float32", mean_of(rows, _SPEED, "speed_over_float32"), ">=", 1.5),
        must(f"{_COMMAND}: peak memory, MB", mean_of(rows, _COMMAND, "peak_mb"), "<=", 600),
    ]


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--judges", type=Path, help="folder with the weights of LPIPS and DISTS")
    options = parser.parse_args()
    if not (options.quick or options.judges):
        parser.error("--judges is missing: the module benchmarks.pictures.judges says how to get its folder")
    torch.set_num_threads(1)
    ledger = Ledger.open(options.keep)
    with tempfile.TemporaryDirectory() as temporary:
        work = options.keep.absolute().with_suffix(".work") if options.keep else Path(temporary)
        weights = find_weights(Path(temporary), quick=options.quick)
        if not options.quick:  # this comes first, because the peak memory of a child is at least that of its parent
            ledger.once({"variant": _COMMAND, "seed": 0}, partial(measure_command, weights, Path(temporary)))
        converted = load_network(str(weights))
        assert isinstance(converted, IntegerUpscaler)
        converted.edge_padding = 0  # as its source, and as round 0 of a run
        networks: dict[str, Upsampler] = {
            "bicubic": upsample_bicubic,
            "the default": load_network(FAST_NETWORKS[4]).build_enlarger(),
            SOURCE: partial(enlarge_with_source, SourceEsrgan(weights)),
            CONVERTED: converted.build_enlarger(),
        }
        low = generate_leaves(0, 0, 48)
        agreement_db = measure_psnr(networks[CONVERTED](low), to_bytes(networks[SOURCE](low)))
        ledger.once({"variant": "conversion against its source", "seed": 0}, lambda: {"psnr_db": agreement_db})
        if not options.quick:
            speed = partial(measure_speed, networks[CONVERTED], weights, Path(temporary))
            ledger.once({"variant": _SPEED, "seed": 0}, speed)
            for name, model in ((CONVERTED, str(weights)), ("the default", FAST_NETWORKS[4])):
                ledger.once({"variant": f"energy, {name}", "seed": 0}, partial(model_energy, model, read_photos()[-3:]))
            judges = Judges(options.judges)
            measure(ledger, judges, networks, work, weights)
            measure_twins(ledger, judges, work / "parts", weights)
    rows = ledger.everything()
    finish("pictures.perceptual", options, SEEDS, summarise(rows), list_targets(rows), ["onnxruntime"])


if __name__ == "__main__":
    main()
