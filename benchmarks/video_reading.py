"""Reading enlarged clips for the preset `fused`, against one pass of PyAV, and the frames that later runs decode."""

import os
import statistics
import tempfile
import time
import timeit
from pathlib import Path

from support.decoding import count_decoded_frames
from support.large_videos import FULL_HD, ULTRA_HD, decode_with_pyav
from support.results import finish, must, parse_arguments

from benchmarks.real_video import clip_sets
from benchmarks.support.commands import empty_caches
from benchmarks.support.ledger import Row
from workloads.data.private.inspection import inspect_file
from workloads.own_data import DecodeCache
from workloads.tclsta import WORKLOAD
from workloads.tclsta.fused.clips import create_reader


def _time_reading(clip: Path, *, checks: bool, turns: int) -> Row:
    reader = create_reader(WORKLOAD.settings("fused", {}))

    def read() -> None:
        clip.touch()  # so the cache lacks it
        assert not checks or not inspect_file(reader, clip).error
        assert DecodeCache().read(clip, reader) is not None

    calls = (read, lambda: decode_with_pyav(clip))
    times_s = [[timeit.timeit(call, timer=time.process_time, number=1) for call in calls] for _ in range(turns)]
    ours_s, pyav_s = map(statistics.median, zip(*times_s, strict=True))
    return {
        "clip": clip.stem,
        "ours_s": ours_s,
        "pyav_s": pyav_s,
        "ratio": statistics.median(a / b for a, b in times_s),
    }


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    rows: list[Row] = []
    targets = []
    with tempfile.TemporaryDirectory() as work:
        os.environ.update(empty_caches(Path(work, "cache")))
        for preset in ("fused", "fine-tuned", "loose", "pretrained"):
            rows.append({"preset": preset, **count_decoded_frames(Path(work, preset), preset, checks=False)})
            targets.append(must(f"{preset}: frames decoded after another split", rows[-1]["second_run"], "<=", 0))
        scene = min((Path(work) if options.quick else clip_sets.unpack(clip_sets.EXERCISES, Path(work))).rglob("*.mp4"))
        for name, camera, most in (("1080p, check and first run", FULL_HD, 1.6), ("4K HEVC, first run", ULTRA_HD, 1.2)):
            clip = camera.enlarge(scene, Path(work, f"{name}.mp4"))
            rows.append(_time_reading(clip, checks=camera is FULL_HD, turns=1 if options.quick else 5))
            targets.append(must(f"{name}: CPU time over PyAV", rows[-1]["ratio"], "<=", most))
    finish("video_reading", options, [0], rows, targets, ["av"])


if __name__ == "__main__":
    main()
