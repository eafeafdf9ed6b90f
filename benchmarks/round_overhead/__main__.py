"""Overhead of a round without training, compared with a bare gRPC stream and with unmodified Flower, and its memory.

Five workers get a model of 24 MB and send one back. They are real workers with a workload that does nothing. So a round
has everything else: the model goes into torch and out again, with digests, checks, exact aggregation, evaluation and a
checkpoint on the disk. The bare stream sends the same bytes between the same number of processes, in the same chunks.
Blocks of both alternate. Some rows give Flower fewer nodes, which makes it faster. It has the machine for itself.
"""

from __future__ import annotations

import itertools
import statistics
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.round_overhead.bare import BareFleet
from benchmarks.support.common import finish, must, parse_arguments
from benchmarks.support.fleet import crowd, flower_stock, plugin, probe
from benchmarks.support.fleet.kills import train_reference
from benchmarks.support.fleet.processes import Fleet, stub_run

_MIB = 1 << 20
_PATIENCE_S = 180.0

Row = dict[str, Any]


@dataclass(frozen=True, slots=True)
class BenchmarkSize:
    """Amount of work in the benchmark.

    Attributes:
        model_bytes: size of the model.
        workers: number of workers, for NeuroFed and for the bare stream.
        blocks: number of turns of each.
        rounds: number of rounds in a turn.
        flower_nodes: number of SuperNodes.
        flower_rounds: number of rounds of Flower. The first one does not count.
        connections: numbers of simulated workers whose models the aggregator must keep in memory at the same time.
    """

    model_bytes: int
    workers: int
    blocks: int
    rounds: int
    flower_nodes: int
    flower_rounds: int
    connections: tuple[int, ...]


FULL = BenchmarkSize(24_000_000, 5, 5, 5, 5, 4, (5, 20, 50))
QUICK = BenchmarkSize(4_000_000, 2, 2, 3, 1, 1, (3, 6))


def compare_with_bare_stream(folder: Path, scale: BenchmarkSize) -> tuple[list[Row], list[float]]:
    """Run blocks of our rounds and of the bare stream's in turn. Makes one row for each pair of blocks.

    Returns:
        The rows, and all durations of our rounds.
    """
    environment = plugin.environment(folder / "plugin")
    rows: list[Row] = []
    ours: list[float] = []
    with (
        Fleet(folder, scale.workers, linked=False) as fleet,
        BareFleet(folder, scale.workers, scale.model_bytes, environment) as bare,
    ):
        for block in range(scale.blocks):
            times_s, cpu_s = _our_rounds(fleet, f"block-{block}", scale)
            bare_times_s, bare_cpus_s = zip(*(bare.round() for _ in range(scale.rounds)), strict=True)
            ours += times_s
            rows.append(
                {
                    "block": block,
                    "model_bytes": scale.model_bytes,
                    "workers": scale.workers,
                    "round_s": statistics.median(times_s),
                    "bare_round_s": statistics.median(bare_times_s),
                    "times_bare": statistics.median(times_s) / statistics.median(bare_times_s),
                    "round_cpu_s": cpu_s,
                    "bare_round_cpu_s": statistics.median(bare_cpus_s),
                    "times_bare_cpu": cpu_s / statistics.median(bare_cpus_s),
                }
            )
    return rows, ours


def _our_rounds(fleet: Fleet, run_id: str, scale: BenchmarkSize) -> tuple[list[float], float]:
    """Durations of the rounds of a run except the first, and the CPU time of one round, for all processes together."""
    run = stub_run(scale.workers, scale.rounds + 1, model_bytes=scale.model_bytes)
    pids = [fleet.aggregator.pid, *(worker.pid for worker in fleet.workers)]
    fleet.submit(run_id, run)
    fleet.wait_for(run_id, "checkpoint_written")
    cpu_s = sum(map(probe.cpu_s, pids))
    fleet.finish(run_id)
    cpu_s = sum(map(probe.cpu_s, pids)) - cpu_s
    ends = [entry.time_s for entry in fleet.events(run_id, "checkpoint_written")]
    return [after - before for before, after in itertools.pairwise(ends)], cpu_s / scale.rounds


def time_flower_rounds(folder: Path, scale: BenchmarkSize) -> list[float]:
    """Durations of the rounds of unmodified Flower. Empty if it failed."""
    folder.mkdir()
    try:
        return flower_stock.round_times_s(
            folder, scale.flower_nodes, scale.model_bytes, scale.flower_rounds, _PATIENCE_S
        )
    except flower_stock.FlowerError as error:
        print(f"Flower: {error}")
        return []


def measure_memory(folder: Path, connections: int, model_bytes: int) -> Row:
    """Increase of the aggregator's memory with this number of workers at the same time, compared with an idle one."""
    with (
        Fleet(folder, 0) as fleet,
        fleet.guest(crowd.__name__, fleet.address, str(connections)),
    ):
        train_reference(fleet, "warm", stub_run(connections, 1))
        pid = fleet.aggregator.pid
        idle = probe.rss_bytes(pid)
        probe.reset_peak(pid)
        train_reference(fleet, "full", stub_run(connections, 3, model_bytes=model_bytes))
        return {
            "connections": connections,
            "model_bytes": model_bytes,
            "idle_rss_mib": idle / _MIB,
            "peak_extra_rss_mib": (probe.peak_rss_bytes(pid) - idle) / _MIB,
        }


def check_targets(
    scale: BenchmarkSize, blocks: Sequence[Row], ours: Sequence[float], theirs: Sequence[float], memories: Sequence[Row]
) -> list[Row]:
    """The targets."""
    share = statistics.median(ours) / statistics.median(theirs) if theirs else None
    limit_mib = (2 * scale.model_bytes + 64_000_000) / _MIB
    extras = [row["peak_extra_rss_mib"] for row in memories]
    counts = ", ".join(str(row["connections"]) for row in memories)
    cpu, wall = (statistics.median(row[key] for row in blocks) for key in ("times_bare_cpu", "times_bare"))
    name = f"round of {scale.workers} workers over one of stock Flower with {scale.flower_nodes}"
    return [
        must("round over one of a bare gRPC stream, CPU time, median of blocks", cpu, "<=", 2.0),
        must("the same, wall time", wall, "<=", 2.0),
        must(name, share, "<=", 0.1),
        must(f"aggregator's peak extra RSS, most of {counts} connections, MiB", max(extras), "<=", limit_mib),
        must("the same, with most connections over with fewest", extras[-1] / extras[0], "<=", 1.25),
    ]


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    scale = QUICK if options.quick else FULL
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        blocks, ours = compare_with_bare_stream(folder / "rounds", scale)
        theirs = time_flower_rounds(folder / "flower", scale)
        flowers = {"stock_flower_nodes": scale.flower_nodes, "round_s": theirs}
        memories = [measure_memory(folder / f"memory-{n}", n, scale.model_bytes) for n in scale.connections]
    finish(
        "round_overhead",
        options,
        [0],
        [*blocks, flowers, *memories],
        check_targets(scale, blocks, ours, theirs, memories),
    )


if __name__ == "__main__":
    main()
