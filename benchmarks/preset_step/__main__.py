"""A training step of the main presets, compared with the ReLU network that a user would train in torch instead.

NeuroFed makes a worker's step: the preset's model, loss and optimizer, in fp16, counting operations. A classifier's
peer has the same layers with batch norms, and one time step. Where the preset's norms are folded into the weights, so
are the peer's. It is channels-last, with fused Adam. For `events`, it sees the time steps as channels. The images are
blood cells, and the gestures are MSR Action3D's. The peers of super-resolution are the published networks with our
loss, and with our Muon or torch's. A depthwise network is compared with its spiking twin in eager torch.

A peer computes in float32, and also in bfloat16 where the processor has it. Its quality is the distance of its loss and
of its gradient from those in float32. The strongest peer is the fastest that keeps its quality. Contestants take turns,
and CPU times are compared on one thread. For the AVX2 build, torch is limited to AVX2 too. Each preset with a target
also runs on one size to which nothing was tuned.

The speed of two threads is in wall time, so it needs an idle machine. Beside it, a loop of matrix products shows what
two threads can gain there. The rows of other processors stay in the file of `--json`. With --quick, the networks are
tiny and random.
"""

from __future__ import annotations

import json
import tempfile
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from support.results import Row, finish, make_parser, must, name_processor

from benchmarks.preset_step.cases import NETS, PRESET_SIZE, UNTUNED_SIZE
from benchmarks.preset_step.measure import measure_build
from benchmarks.preset_step.peers import FLOAT32
from benchmarks.support.builds import AVX2, AVX512, list_levels, run_with_build
from neurofed.revision import commit

TARGETS = {
    "super-resolution, pretrained": {AVX512: 1.4, AVX2: 1.8},
    "super-resolution, perceptual": {AVX512: 1.7, AVX2: 2.0},
    "super-resolution, fast": {AVX512: 1.2, AVX2: 1.5},
    "gestures": {AVX512: 1.1, AVX2: 1.7},
    "resnet18-counts": {AVX512: 0.9, AVX2: 1.4},
    "resnet18": {AVX512: 0.8, AVX2: 0.9},
}
"""The speed over the strongest peer."""
FLOAT32_TARGETS = {"fine-tuned": 1.5, "traffic-signs": 1.3, "events": 0.8, "depthwise": 1.2}
"""The speed over the peer in float32, with the best build."""
TWO_THREADS_TARGET = 0.8


def measure_in_process(level: str, cases: Sequence[tuple[str, str]], work: Path, *, quick: bool) -> list[Row]:
    """The rows of one build."""
    return run_with_build(level, partial(measure_build, level, cases, work, quick=quick))


def read_other_processors(file: Path | None) -> list[Row]:
    """The rows that other processors have measured, if the file exists."""
    if not file or not file.is_file():
        return []
    return [row for row in json.loads(file.read_text())["rows"] if row["processor"] != name_processor()]


def list_targets(rows: Sequence[Row]) -> Iterator[Row]:
    """The targets of each processor."""
    for row in rows:
        name = ", ".join(row[key] for key in ("processor", "build", "net", "size"))
        if row.get("is_strongest") and (target := TARGETS.get(row["net"], {}).get(row["build"])):
            yield must(f"{name}: speed over the strongest peer", row["our_speed"], ">=", target)
        if row["contestant"] == FLOAT32 and row["net"] in FLOAT32_TARGETS:
            yield must(f"{name}: speed over torch in float32", row["our_speed"], ">=", FLOAT32_TARGETS[row["net"]])
        if "two_threads_speed" in row:
            share = row["two_threads_speed"] / row["two_threads_control"]
            yield must(f"{name}: speed of two threads, over the control's", share, ">=", TWO_THREADS_TARGET)


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--nets", nargs="+", choices=list(NETS), help="measure only these networks")
    parser.add_argument("--sizes", nargs="+", choices=(PRESET_SIZE, UNTUNED_SIZE), help="measure only these sizes")
    options = parser.parse_args()
    nets = options.nets or [name for name, net in NETS.items() if net.is_quick or not options.quick]
    sizes = options.sizes or [PRESET_SIZE, *([] if options.quick else [UNTUNED_SIZE])]
    best, *others = list_levels()
    cases = [(net, size) for size in sizes for net in nets if net in TARGETS or size == PRESET_SIZE]
    with tempfile.TemporaryDirectory() as work:
        rows = measure_in_process(best, cases, Path(work), quick=options.quick)
        for level in [] if options.quick else others:
            rows += measure_in_process(level, [case for case in cases if case[0] in TARGETS], Path(work), quick=False)
    rows = [{"processor": name_processor(), **row, "commit": commit()} for row in rows]
    rows = [*read_other_processors(options.json), *rows]
    finish("preset_step", options, [0], rows, list(list_targets(rows)))


if __name__ == "__main__":
    main()
