"""Rounds over slow and distant links, against the line's own time and bare gRPC.

A round sends a model to workers that send it back. A link is a TCP proxy on loopback with a rate and a delay, and
without packet loss; the drill `slow_line` has the kernel's TCP and loss. NeuroFed and its peer take turns, and a ratio
is the median of the turns. The downloads of `fused` are those of a first run on 60 clips, by five workers with empty
caches. The bytes of the other presets are those of `neurofed estimate`. With --quick, the models are a tenth as large,
and the rows of presets are left out.
"""

from __future__ import annotations

import contextlib
import math
import os
import shutil
import statistics
import tempfile
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from support.datasets import split_with_links
from support.results import finish, must
from support.testbed.link import Link
from support.testbed.processes import ChildProcess, free_port

import neurofed
from benchmarks.links import bare
from benchmarks.links.rounds import RoundTimes, start_aggregator
from benchmarks.support.boards import start_boards
from benchmarks.support.ledger import Ledger, Row, make_parser
from neurofed.options.spec import DEFAULT_WORKLOAD
from worker.estimate import LinkRates, estimate

_BYTES_PER_MBIT = 125_000
_WORKERS, _TURNS = 5, 5
_CLIPS_OF_A_CLASS = {"train": 6, "test": 2}


class Case(NamedTuple):
    """Workers, their model and their links, and the ratio that NeuroFed must not exceed."""

    workers: int
    size_mb: float
    down_mbit_s: float
    up_mbit_s: float
    ping_s: float
    limit: float


SHARED_LINES = {
    "5 workers, 4 MB, one line of 2 Mbit/s up and 16 down": Case(5, 4, 16, 2, 0.03, 1.15),
    "5 workers, 4 MB, one line of 16 Mbit/s up and 2 down": Case(5, 4, 2, 16, 0.03, 1.15),
    "1 worker, 0.5 MB, 0.1 Mbit/s": Case(1, 0.5, 0.1, 0.1, 0.3, 1.15),
    "100 workers, 0.65 MB, one line of 100 Mbit/s": Case(100, 0.65, 100, 100, 0.002, 1.15),
}
OWN_LINKS = {
    "5 workers, 12 MB, 50 Mbit/s each": Case(5, 12, 50, 50, 0.02, 1.25),
    "1 worker, 20 MB, 100 Mbit/s, ping 100 ms": Case(1, 20, 100, 100, 0.1, 1.25),
}
MEMORY, VIDEOS = "50 workers, 6.5 MB", "videos: `fused` on 60 clips, first run"
PRESETS = {
    "the demo": (DEFAULT_WORKLOAD, "small"),
    "images: `fine-tuned`": ("image-classification", "fine-tuned"),
    "images: `resnet18`": ("image-classification", "resnet18"),
    "super-resolution: `fast`": ("super-resolution", "fast"),
}


@contextlib.contextmanager
def open_links(upstream: str, case: Case, *, shared: bool) -> Iterator[list[str]]:
    """Yields the address of each worker."""
    down, up = case.down_mbit_s * _BYTES_PER_MBIT, case.up_mbit_s * _BYTES_PER_MBIT
    links: list[Link] = []
    with contextlib.ExitStack() as stack:
        for _ in range(case.workers):
            first = links[0] if shared and links else None
            link = Link(upstream, delay_s=case.ping_s / 2, bytes_per_s=down, up_bytes_per_s=up, shares=first)
            links.append(stack.enter_context(link))
        yield [link.address for link in links]


def compare(ours: Sequence[RoundTimes], peer: Sequence[RoundTimes]) -> Row:
    """The medians of both, and of their ratios."""
    row: Row = {}
    for name in RoundTimes._fields:
        pairs = [(getattr(one, name), getattr(other, name)) for one, other in zip(ours, peer, strict=True)]
        row[name], row[f"peer_{name}"] = map(statistics.median, zip(*pairs, strict=True))
        row[name.replace("_s", "_ratio")] = statistics.median(one / other for one, other in pairs)
    return row


def measure_shared_line(case: Case, folder: Path) -> Row:
    """One round, against the time that the line needs for the models and then for the updates."""
    size_bytes = round(case.size_mb * 1e6)
    with (
        start_aggregator(folder) as ours,
        open_links(ours.fleet.address, case, shared=True) as addresses,
        ours.join(addresses),
    ):
        times = ours.time_rounds(size_bytes)
    down_s, up_s = (case.workers * size_bytes / _BYTES_PER_MBIT / rate for rate in (case.down_mbit_s, case.up_mbit_s))
    return {"peer": "the line", **compare(times, [RoundTimes(down_s + up_s, down_s, up_s)])}


def measure_own_links(case: Case, folder: Path) -> Row:
    """Both keep their connections between the turns, as between the rounds of a run."""
    size_bytes, address = round(case.size_mb * 1e6), f"127.0.0.1:{free_port()}"
    with contextlib.ExitStack() as stack:
        ours = stack.enter_context(start_aggregator(folder))
        stack.enter_context(ours.join(stack.enter_context(open_links(ours.fleet.address, case, shared=False))))
        stack.callback(ChildProcess([bare.__name__, address], folder / "bare.log", os.environ).kill)
        time_bare = stack.enter_context(bare.connect(stack.enter_context(open_links(address, case, shared=False))))
        turns = [(*ours.time_rounds(size_bytes), time_bare(size_bytes)) for _ in range(_TURNS)]
    ours_times, bare_times = zip(*turns, strict=True)
    return {"peer": "bare gRPC", **compare(ours_times, bare_times), "first_round_s": ours_times[0].round_s}


def measure_memory(size_mb: float, folder: Path) -> Row:
    """How far the aggregator's peak in five rounds is above its memory after a run with a tiny model."""
    with start_aggregator(folder) as ours, ours.join([ours.fleet.address] * 50):
        ours.time_rounds(1000)
        process = Path(f"/proc/{ours.fleet.aggregator.pid}")
        (process / "clear_refs").write_text("5")  # resets the peak
        before_mib = _read_peak_mib(process)
        ours.time_rounds(round(size_mb * 1e6), 5)
        return {"added_mib": _read_peak_mib(process) - before_mib}


def _read_peak_mib(process: Path) -> float:
    lines = (process / "status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) / 1024


def _divide_videos(work: Path) -> Path:
    """The workers' folders, with a few clips of each of the exercises."""
    from benchmarks.real_video import clip_sets  # needs the extra video

    whole, chosen = clip_sets.unpack(clip_sets.EXERCISES, work), work / "clips"
    for part, count in _CLIPS_OF_A_CLASS.items():
        for label in sorted((whole / part).iterdir()):
            files = sorted(label.rglob("*.mp4"))
            (chosen / part / label.name).mkdir(parents=True)
            for file in files[:: len(files) // count][:count]:
                shutil.copyfile(file, chosen / part / label.name / f"{file.parent.name}-{file.name}")
    return split_with_links(chosen, work / "parts", f"--workers={_WORKERS}", "--seed=0")


def measure_videos(folder: Path) -> Row:
    """All bytes of a first run."""
    folder.mkdir()
    parts = _divide_videos(folder)
    with start_boards(folder, {"files": parts}, empty_caches=True) as boards:
        report = boards.train(neurofed.run_spec("tclsta", preset="fused", data="files", workers=_WORKERS)).report
    down_bytes = report["final"]["bytes_down"] + report["frozen_bytes_down"]
    down_mb, up_mb = down_bytes / 1e6, report["final"]["bytes_up"] / 1e6
    for_each = {"worker_down_mb": down_mb / _WORKERS, "worker_up_mb": up_mb / _WORKERS}
    return {"download_mb": down_mb, "upload_mb": up_mb, **for_each}


def estimate_preset(workload: str, preset: str, _folder: Path) -> Row:
    """The bytes of a default run. On a link of 1 MB/s, a second is a megabyte."""
    cost = estimate(neurofed.run_spec(workload, preset=preset, workers=_WORKERS), LinkRates(1e6, math.inf))
    return {"worker_up_mb": cost.link_s, "worker_down_mb": cost.traffic_bytes / _WORKERS / 1e6 - cost.link_s}


def list_targets(ledger: Ledger) -> list[Row]:
    """The `must` rows."""
    limits = [(name, "round_ratio", "over the line's own time", case.limit) for name, case in SHARED_LINES.items()]
    limits += [(name, "round_ratio", "over bare gRPC", case.limit) for name, case in OWN_LINKS.items()]
    limits += [(MEMORY, "added_mib", "the aggregator's added memory, MiB", 128)]
    limits += [(VIDEOS, "download_mb", "downloads, MB", 300)]
    return [
        must(f"{name}: {what}", (ledger.find({"variant": name}) or {}).get(key), "<=", limit)
        for name, key, what, limit in limits
    ]


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    ledger, scale = Ledger.open(options.keep), 0.1 if options.quick else 1.0
    rows: dict[str, Callable[[Path], Row]] = {}
    for cases, measure in ((SHARED_LINES, measure_shared_line), (OWN_LINKS, measure_own_links)):
        rows |= {name: partial(measure, case._replace(size_mb=scale * case.size_mb)) for name, case in cases.items()}
    rows[MEMORY] = partial(measure_memory, scale * 6.5)
    if not options.quick:
        rows |= {name: partial(estimate_preset, *names) for name, names in PRESETS.items()}
        rows[VIDEOS] = measure_videos
    with tempfile.TemporaryDirectory() as temporary:
        for number, (name, measure_row) in enumerate(rows.items()):
            ledger.once({"variant": name}, partial(measure_row, Path(temporary, str(number))))
    finish("links", options, [0], ledger.everything(), list_targets(ledger))


if __name__ == "__main__":
    main()
