"""`neurofed upscale` on real clips that are reduced by four, and five workers that train an upscaler on their clips.

The clips are the 21 of `msvd_clips` and `ucf101_clips`: the middle 320 x 240 pixels of their first 16 frames. The small
versions are stored without loss, and as H.264 like our results. The workers share 35 training clips, and about 75 test
clips score their model. These are web videos of MSVD's `topics8`, or Weizmann's clips from one camera.

The peer's loop runs our exported graph, and has our encoder settings. Both sides may use all cores,
and their wall time includes loading the network. It takes about 20 CPU minutes.

python -m benchmarks.pictures.video [--quick] [--json FILE] [--keep FILE]

LPIPS needs `make .venv/judges/installed`. With --quick, it only enlarges one generated clip.
"""

from __future__ import annotations

import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext
from fractions import Fraction
from functools import partial
from itertools import cycle, islice, pairwise, product
from pathlib import Path
from typing import Any

import av
import numpy as np
import onnxruntime
from PIL import Image as Pillow
from support.esrgan_source import find_weights
from support.places import data_folder
from support.results import finish, must

import neurofed
from benchmarks.pictures.judges import Judges
from benchmarks.real_video import clip_sets
from benchmarks.support.commands import time_command
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of, summarise
from neurofed.api.upscaling import load_scaled_model
from workloads.readers.enlarging import enlarge_frame
from workloads.readers.enlarging_video import enlarge_video
from workloads.readers.images import read_image
from workloads.readers.video_writer import ENCODER, ENCODER_OPTIONS
from workloads.readers.whole_frames import FrameConverter
from workloads.super_resolution.onnx_file import build_graph
from workloads.super_resolution.photos.images import Image, generate_leaves
from workloads.super_resolution.photos.quality import measure_psnr
from workloads.super_resolution.photos.resize import shrink

SEEDS = (0, 1, 2)
LOSSLESS, COMPRESSED, PERCEPTUAL = "small clips without loss", "small clips in H.264", "realesrgan, without loss"
MEMORY = "memory"
FEDERATED = {
    "five workers, web videos": (clip_sets.TOPICS, 4, 1),
    "five workers, one camera": (clip_sets.ACTIONS, 9, 2),
}
"""The set, and the strides at which its training clips and its test clips are taken."""
SPEEDS = {"speed, 80 x 60 pixels": (4, 240), "speed, 320 x 240 pixels": (1, 24)}
"""By how much the frames are reduced, and their number."""
_FRAMES, _ROWS, _COLUMNS, _RATE = 16, 240, 320, 25
_JUDGED_FRAMES, _TURNS, _WORKERS = 4, 5, 5
_PRINT_PEAK = "from neurofed.cli import cli; cli(standalone_mode=False); print(open('/proc/self/status').read())"
"""The system's own figure for a child is at least the peak of its parent."""


def read_clip(path: Path, count: int = _FRAMES) -> list[Image]:
    """The first frames in RGB."""
    with av.open(str(path)) as file:
        frames = list(islice(file.decode(video=0), count))
    return list(map(FrameConverter(path, frames[0]).convert, frames))


def cut_middle(frame: Image) -> Image:
    """At most 320 x 240 pixels, in multiples of 8."""
    rows, columns = min(_ROWS, frame.shape[0] // 8 * 8), min(_COLUMNS, frame.shape[1] // 8 * 8)
    top, left = (frame.shape[0] - rows) // 2, (frame.shape[1] - columns) // 2
    return np.ascontiguousarray(frame[top : top + rows, left : left + columns])


def encode(path: Path, frames: Iterable[Any], *, is_lossless: bool = False) -> Path:
    """Write PyAV's frames with our encoder settings, or in RGB without loss."""
    with av.open(str(path), "w") as file:
        stream: Any = file.add_stream("ffv1" if is_lossless else ENCODER, _RATE, {} if is_lossless else ENCODER_OPTIONS)
        stream.pix_fmt, stream.thread_type = "bgr0" if is_lossless else "yuv420p", "FRAME"
        for number, frame in enumerate(frames):
            if not number:
                stream.width, stream.height = frame.width, frame.height
            file.mux(stream.encode(frame))
        file.mux(stream.encode())
    return path


def to_frame(pixels: Image, pixel_format: str = "yuv420p") -> Any:
    """A frame for `encode`."""
    return av.VideoFrame.from_ndarray(np.ascontiguousarray(pixels), "rgb24").reformat(format=pixel_format)


def write_small(path: Path, originals: Iterable[Image], factor: int = 4, *, is_lossless: bool = False) -> Path:
    """A clip whose frames are reduced bicubically."""
    lows = (shrink(one, factor) if factor > 1 else one for one in originals)
    return encode(path, (to_frame(low, "bgr0" if is_lossless else "yuv420p") for low in lows), is_lossless=is_lossless)


def enlarge_with_lanczos(source: Path, target: Path) -> Path:
    """As `ffmpeg -vf scale=flags=lanczos`, with its most accurate rounding."""
    flags = av.video.reformatter.Interpolation
    exact = flags.LANCZOS | flags.ACCURATE_RND | flags.FULL_CHR_H_INP
    with av.open(str(source)) as file:
        large = [one.reformat(4 * one.width, 4 * one.height, "yuv420p", interpolation=exact) for one in file.decode()]
    for number, frame in enumerate(large):
        frame.pts, frame.time_base, frame.pict_type = number, Fraction(1, _RATE), av.video.frame.PictureType.NONE
    return encode(target, large)


def average_psnr(frames: Sequence[Image], originals: Sequence[Image]) -> float:
    """The mean over the frames."""
    return statistics.mean(measure_psnr(*pair) for pair in zip(frames, originals, strict=True))


def compare_with_images(small: Path, originals: Sequence[Image]) -> float:
    """The PSNR of the frames that reach the encoder, minus that of the same frames as image files."""
    enlarger, seen = load_scaled_model(None, "", "", Path()).student.build_enlarger(), list[Image]()

    def enlarge(low: Image) -> Image:
        seen.append(enlarge_frame(low, 4, enlarger.iter_tiles))
        return seen[-1]

    target = small.with_name("seen.mp4")
    enlarge_video(small, target, lambda: nullcontext(target), 4, enlarge)
    lows = read_clip(small)
    changes = [0, *(not np.array_equal(*pair) for pair in pairwise(lows))]
    as_video = [seen[number] for number in np.cumsum(changes)]
    with tempfile.TemporaryDirectory() as folder:
        for number, low in enumerate(lows):
            Pillow.fromarray(low).save(Path(folder, f"{number:03}.png"))
        as_images = [read_image(result.target) for result in neurofed.upscale(folder)]
    return average_psnr(as_video, originals) - average_psnr(as_images, originals)


def score(clips: Sequence[Sequence[Image]], work: Path, *, is_lossless: bool, model: str = "") -> Row:
    """The means over the clips, after encoding. Another model than the default is also judged by LPIPS."""
    judges, rows = Judges(Path(sys.prefix, "judges")) if model else None, []
    for originals in clips:
        small = write_small(work / "small.mkv", originals, is_lossless=is_lossless)
        (result,) = neurofed.upscale(small, output=work / "ours.mp4", model=model)
        row = {} if model else {"over_images_db": compare_with_images(small, originals)}
        for name, file in (("", result.target), ("lanczos_", enlarge_with_lanczos(small, work / "lanczos.mp4"))):
            frames = read_clip(file)
            row[f"{name}psnr_db"] = average_psnr(frames, originals)
            if judges:
                pairs = list(zip(frames, originals, strict=True))[:: _FRAMES // _JUDGED_FRAMES]
                row[f"{name}lpips"] = statistics.mean(judges.measure_lpips(*pair) for pair in pairs)
        rows.append(row | {"over_lanczos_db": row["psnr_db"] - row["lanczos_psnr_db"]})
    means = {name: statistics.mean(row[name] for row in rows) for name in rows[0]}
    return means | {"least_over_lanczos_db": min(row["over_lanczos_db"] for row in rows)}


def federate(work: Path, seed: int, name: str, stride: int, test_stride: int) -> Row:
    """The run never sees the test clips."""
    clips, folder = clip_sets.unpack(name, work), work / f"{name}-{seed}"
    for number, file in enumerate(sorted((clips / "train").rglob("*.mp4"))[::stride]):
        _copy_clip(file, clips, folder / "parts" / f"worker-{(number + seed) % _WORKERS}")
    for file in sorted((clips / "test").rglob("*.mp4"))[::test_stride]:
        _copy_clip(file, clips, folder / "new")
    options = [f"--data={folder / 'parts'}", f"--seed={seed}", f"--out={folder}", "--run-id=run"]
    time_command([sys.executable, "-m", "neurofed", "simulate", "--workload=super-resolution", *options])
    scores = neurofed.evaluate(folder / "new", run=folder / "run").comparison
    assert scores is not None
    assert scores.shipped is not None
    gains = {"over_round_0_db": scores.score - scores.shipped, "over_bicubic_db": scores.score - scores.baseline}
    return {"psnr_db": scores.score, **gains}


def _copy_clip(file: Path, clips: Path, folder: Path) -> None:
    """Its name is its path below SPLIT/CLASS."""
    folder.mkdir(parents=True, exist_ok=True)
    shutil.copy(file, folder / "-".join(file.relative_to(clips).parts[2:]))


def enlarge_in_loop(graph: bytes, source: Path, target: Path) -> None:
    """The loop that a user of PyAV and ONNX Runtime would write."""
    session = onnxruntime.InferenceSession(graph)

    def enlarge(frame: Any) -> Any:
        low = frame.to_ndarray(format="rgb24").transpose(2, 0, 1)[None].astype(np.float32) / 255
        (large,) = session.run(None, {"image": low})
        return to_frame((255 * large[0] + 0.5).astype(np.uint8).transpose(1, 2, 0))

    with av.open(str(source)) as file:
        encode(target, map(enlarge, file.decode(video=0)))


def measure_speed(originals: Sequence[Image], work: Path, factor: int, frames: int) -> Row:
    """Frames a second by the wall clock, in turns. The first turn does not count."""
    small = write_small(work / "timed.mp4", islice(cycle(originals), frames), factor)
    graph = build_graph(load_scaled_model(None, "", "", Path()).student).SerializeToString()

    def measure_fps(enlarge: Callable[[], object]) -> float:
        began_s = time.perf_counter()
        enlarge()
        return frames / (time.perf_counter() - began_s)

    ours = partial(neurofed.upscale, small, output=work / "ours.mp4")
    loop = partial(enlarge_in_loop, graph, small, work / "loop.mp4")
    turns = [(measure_fps(ours), measure_fps(loop)) for _ in range(1 + _TURNS)][1:]
    fps, loop_fps = map(statistics.median, zip(*turns, strict=True))
    return {"fps": fps, "loop_fps": loop_fps, "speedup": statistics.median(a / b for a, b in turns)}


def measure_memory(originals: Sequence[Image], work: Path, frames: int) -> Row:
    """The command's peak for a clip, and for one that is ten times as long."""
    peaks_mb = []
    for count in (frames, 10 * frames):
        small = write_small(work / "long.mp4", islice(cycle(originals), count))
        command = [sys.executable, "-c", _PRINT_PEAK, "upscale", str(small), "-o", str(work / "ours.mp4")]
        status = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        peaks_mb.append(int(status.partition("VmHWM:")[2].split()[0]) * 1024 / 1e6)
    return {"peak_mb": peaks_mb[0], "long_peak_mb": peaks_mb[1], "growth": peaks_mb[1] / peaks_mb[0]}


def list_targets(rows: Sequence[Row]) -> list[Row]:
    """The `must` rows."""
    find = partial(mean_of, rows)
    return [
        *(
            must(f"{variant}: PSNR over {name}, dB", find(variant, figure), ">=", limit)
            for variant in (LOSSLESS, COMPRESSED)
            for name, figure, limit in (("single frames", "over_images_db", 0), ("Lanczos", "over_lanczos_db", 0.5))
        ),
        *(must(f"{name}: PSNR over round 0, dB", find(name, "over_round_0_db"), ">=", 0.01) for name in FEDERATED),
        *(must(f"{name}: over a loop with ONNX Runtime", find(name, "speedup"), ">=", 1.5) for name in SPEEDS),
        must("peak memory for ten times the frames", find(MEMORY, "growth"), "<=", 1.1),
    ]


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    ledger, videos = Ledger.open(options.keep), data_folder() / "video"
    if options.quick:
        clips = [[generate_leaves(0, 0, 96)[:64, shift : shift + 64] for shift in range(_FRAMES)]]
    else:
        files = sorted([*videos.glob("msvd_clips/*.avi"), *videos.glob("ucf101_clips/*/*.avi")])
        clips = [list(map(cut_middle, read_clip(file))) for file in files]

    def add(variant: str, job: Callable[[], Row], seed: int = 0) -> None:
        ledger.once({"variant": variant, "seed": seed}, job, alone=variant in SPEEDS)

    with tempfile.TemporaryDirectory() as temporary:
        work = Path(temporary)
        add(LOSSLESS, partial(score, clips, work, is_lossless=True))
        add(COMPRESSED, partial(score, clips, work, is_lossless=False))
        add(MEMORY, partial(measure_memory, clips[-1], work, 4 if options.quick else 150))
        if not options.quick:
            add(PERCEPTUAL, partial(score, clips, work, is_lossless=True, model=str(find_weights(work, quick=False))))
            for (name, taken), seed in product(FEDERATED.items(), SEEDS):
                add(name, partial(federate, work, seed, *taken), seed)
        for name, (factor, frames) in SPEEDS.items():
            add(name, partial(measure_speed, clips[-1], work, factor, 4 if options.quick else frames))
    rows = ledger.everything()
    finish("pictures.video", options, SEEDS, summarise(rows), list_targets(rows), ["av", "onnxruntime"])


if __name__ == "__main__":
    main()
