"""A thousand rounds with twenty workers: does the aggregator's memory grow, or its number of threads or open files?

The workers send back what they get. Samples from the first tenth of the rounds do not count, because caches fill up.
A leak shows in the number of Python's objects, of which the run's compressed history adds one in four rounds. The
resident memory is too coarse for that: it rises in steps of 4 MiB, when Python rebuilds its table of interned
strings and the heap keeps the old one. So it only has a bound, which finds large leaks in C.
"""

from __future__ import annotations

import itertools
import math
import statistics
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from support.results import finish, must, parse_arguments
from support.testbed import crowd, probe, stub
from support.testbed.kills import train_reference
from support.testbed.processes import Fleet, stub_run

from neurofed.events.log import fold_log
from neurofed.storage.run_folder import EVENTS_FILE

_T_975 = {3: 3.182, 4: 2.776, 5: 2.571, 6: 2.447, 7: 2.365, 8: 2.306, 9: 2.262, 10: 2.228}
"""Student's t at 97.5 %, by degrees of freedom."""


@dataclass(frozen=True, slots=True)
class Slope:
    """Change of a quantity per unit of x, and its 95 % confidence interval."""

    value: float
    low: float
    high: float


def fit_slope(xs: Sequence[float], ys: Sequence[float], blocks: int = 10) -> Slope:
    """Fit a line through the medians of consecutive blocks, by least squares.

    Samples of memory depend on each other. So a fit through all samples would give a confidence interval that is too
    small.

    Args:
        xs: ascending positions, at least as many as blocks.
        ys: the quantity at each position.
        blocks: number of blocks, from 5 to 12.
    """
    size = len(xs) / blocks
    cuts = [round(size * number) for number in range(blocks + 1)]
    x = [statistics.median(xs[a:b]) for a, b in itertools.pairwise(cuts)]
    y = [statistics.median(ys[a:b]) for a, b in itertools.pairwise(cuts)]
    fit = statistics.linear_regression(x, y)
    residuals = sum((b - fit.slope * a - fit.intercept) ** 2 for a, b in zip(x, y, strict=True))
    spread = sum((a - statistics.mean(x)) ** 2 for a in x)
    margin = _T_975[blocks - 2] * math.sqrt(residuals / (blocks - 2) / spread)
    return Slope(fit.slope, fit.slope - margin, fit.slope + margin)


_MODEL_BYTES = 100_000
_INTERVAL_S = 0.1
_KIB = 1024

Row = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Sample:
    """Measurements of the aggregator at one moment."""

    round_number: int
    rss_bytes: int
    descriptors: int


def observe(fleet: Fleet, run_id: str) -> list[Sample]:
    """Measure the aggregator until the run has ended."""
    pid = fleet.aggregator.pid
    samples = []
    while not fleet.is_finished(run_id):
        number = fleet.count(run_id, "checkpoint_written")
        samples.append(Sample(number, probe.rss_bytes(pid), probe.descriptors(pid)))
        time.sleep(_INTERVAL_S)
    return samples


def read_census(log: Path, name: str) -> dict[int, float]:
    """What the aggregator has counted in itself, by round, without the first tenth."""
    counts = [(view.round, view.metrics[name]) for view in fold_log(log).rounds if name in view.metrics]
    return dict(counts[len(counts) // 10 :])


def _summarize(samples: list[Sample]) -> Sample:
    """The median memory, and the fewest descriptors: files come and go within a round, but a leaked one stays."""
    rss_bytes = statistics.median_low(sample.rss_bytes for sample in samples)
    return Sample(samples[0].round_number, rss_bytes, min(sample.descriptors for sample in samples))


def check_growth(samples: list[Sample], rounds: int, workers: int, log: Path) -> tuple[list[Row], list[Row]]:
    """Rows and targets."""
    counted = read_census(log, stub.OBJECTS)
    objects = fit_slope(list(counted), list(counted.values()))
    threads = list(read_census(log, stub.THREADS).values())
    threads_first = statistics.median_low(threads[:3])
    threads_last = statistics.median_low(threads[-3:])
    warm = [sample for sample in samples if sample.round_number >= rounds // 10]
    rss = fit_slope([float(s.round_number) for s in warm], [s.rss_bytes / _KIB for s in warm])
    # The report at the end needs memory for a moment
    first, last = (_summarize(part) for part in (warm[: len(warm) // 10], warm[-len(warm) // 5 : -len(warm) // 10]))
    row = {
        "rounds": rounds,
        "workers": workers,
        "samples": len(warm),
        "rss_mib_first": first.rss_bytes / _KIB**2,
        "rss_mib_last": last.rss_bytes / _KIB**2,
        "rss_kib_per_round": rss.value,
        "rss_kib_per_round_95": [rss.low, rss.high],
        "objects_per_round": objects.value,
        "objects_per_round_95": [objects.low, objects.high],
        "threads_first": threads_first,
        "threads_last": threads_last,
        "descriptors_first": first.descriptors,
        "descriptors_last": last.descriptors,
    }
    return [row], [
        must("growth of the objects by round, lower end of its 95 % interval", objects.low, "<=", 0.5),
        must("RSS at the end less that after a tenth, MiB", (last.rss_bytes - first.rss_bytes) / _KIB**2, "<=", 8),
        must("threads outside pools at the end less those after a tenth", threads_last - threads_first, "<=", 0),
        must("descriptors at the end less those after a tenth", last.descriptors - first.descriptors, "<=", 0),
    ]


def main() -> None:
    """Run the drill."""
    options = parse_arguments(__doc__)
    rounds = 1000  # the count of objects varies by hundreds, which fewer rounds mistake for growth
    workers = 5 if options.quick else 20
    with (
        tempfile.TemporaryDirectory() as folder,
        Fleet(Path(folder), 0) as fleet,
        fleet.guest(crowd.__name__, fleet.address, str(workers)),
    ):
        train_reference(fleet, "warm", stub_run(workers, 5, model_bytes=_MODEL_BYTES))
        fleet.submit("soak", stub_run(workers, rounds, model_bytes=_MODEL_BYTES, census_rounds=rounds // 40))
        samples = observe(fleet, "soak")
        rows, musts = check_growth(samples, rounds, workers, fleet.runs / "soak" / EVENTS_FILE)
    finish("soak", options, [0], rows, musts)


if __name__ == "__main__":
    main()
