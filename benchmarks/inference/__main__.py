"""The speed of predictions, compared with ONNX Runtime and OpenVINO. All contestants take turns on one thread.

Each peer has its quality beside its time. The strongest peer is the fastest one that keeps the quality.

* The upscalers' peers run the same layers with ReLUs, in float32, bfloat16 and int8. NNCF and ONNX Runtime quantise
  them, on other photos. The default upscaler's peers leave out the host's filters, which favours them. They get the
  whole image, while ours is cut into tiles with margins if it is large.
* `predict` is the whole command on a folder, with the preset `pretrained`. Its peers run the model's export in batches.
* A single prediction includes the chip's cost. Its peers run the spiking twin of the network, with its norm applied to
  the weights. The random networks are those of `benchmarks.train_step`. The ResNet-18 gets images of 128 pixels, and
  is also compared with its source, which has ReLUs.

The upscalers and `predict` also run with the AVX2 build, and on a size to which nothing was tuned. ONNX Runtime cannot
be limited to AVX2, so only OpenVINO takes part there. `make .venv/runtimes/installed` installs OpenVINO.
"""

from __future__ import annotations

import importlib.util
import tempfile
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from support.results import Row, finish, must, parse_arguments

from benchmarks.inference import networks
from benchmarks.inference.measure import PREDICT, measure_build
from benchmarks.inference.peer_command import BFLOAT16, FLOAT32, INT8, ONNX_RUNTIME, OPENVINO
from benchmarks.inference.upscalers import DEFAULT, IMDN
from benchmarks.support.builds import AVX2, AVX512, list_levels, run_with_build

TARGETS = {
    (IMDN, AVX512, f"{OPENVINO}, {BFLOAT16}"): 1.6,
    (IMDN, AVX2, f"{OPENVINO}, {INT8}"): 1.7,
    (DEFAULT, AVX512, f"{OPENVINO}, {INT8}"): 0.65,
    (DEFAULT, AVX2, f"{OPENVINO}, {INT8}"): 1.3,
    (PREDICT, AVX512, f"{ONNX_RUNTIME}, {FLOAT32}"): 2.0,
    (PREDICT, AVX2, f"{OPENVINO}, {FLOAT32}"): 2.0,
}
"""The least speed over a peer, on both sizes. Of two forms in int8, the faster one counts."""


def list_targets(rows: Sequence[Row]) -> Iterator[Row]:
    """The targets."""
    for (net, build, peer), target in TARGETS.items():
        forms = [
            row for row in rows if (row["net"], row["build"]) == (net, build) and row["contestant"].startswith(peer)
        ]
        for size in dict.fromkeys(row["size"] for row in forms):
            speed = min(row["our_speed"] for row in forms if row["size"] == size)
            yield must(f"{net}, {size}, {build}: speed over {peer}", speed, ">=", target)
    strongest = {row["net"]: row["our_speed"] for row in rows if row.get("is_strongest")}
    for net in filter(strongest.__contains__, networks.TARGETS):
        yield must(f"{net}: speed over the strongest peer", strongest[net], ">=", networks.TARGETS[net])
    worst = min(speed for net, speed in strongest.items() if net.startswith(networks.RANDOM))
    yield must("worst random network: speed over the strongest peer", worst, ">=", 1.0)


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    if not importlib.util.find_spec("openvino"):
        raise SystemExit("OpenVINO is missing: run `make .venv/runtimes/installed`")
    rows = []
    with tempfile.TemporaryDirectory() as work:
        for level in list_levels()[: 1 if options.quick else None]:
            rows += run_with_build(level, partial(measure_build, level, Path(work), quick=options.quick))
    finish("inference", options, [0], rows, list(list_targets(rows)), ["onnxruntime", "openvino", "nncf"])


if __name__ == "__main__":
    main()
