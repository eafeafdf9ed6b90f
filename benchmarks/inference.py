"""The speed of one prediction, compared with ONNX Runtime on the same spiking network.

NeuroFed runs what `predict` and `--serve` run on a decoded input: it computes in fp16, and counts its operations. They
then read the counts and model the chip's cost, which ONNX Runtime does not do: a second ratio includes that time.
The twin of the network, with its norm applied to the weights, is exported. Both get one example at a time, on one
thread, in turns. The outputs are compared in fp32. The ResNet-18 is downloaded, and gets images of 128 pixels. The
random networks and the share of the peak are as in `benchmarks.train_step`.
"""

from __future__ import annotations

import copy
import io
import itertools
import warnings
from functools import partial
from typing import Any

import numpy as np
import onnxruntime
import torch
from support.results import finish, must, parse_arguments
from torch import Tensor

from benchmarks.support.snn import timing
from benchmarks.support.snn.cases import build_case, draw_case
from benchmarks.support.snn.twin import build_twin
from neuro_engine.chip import Chip
from neuro_engine.layers.norms import BatchNorm
from neuro_engine.models import prepare_input, pretrained
from neuro_engine.models.pretrained.calibration_images import make_calibration_images
from neuro_engine.network import SpikingNetwork
from neuro_engine.trace import Trace
from neurofed.options.spec import DEFAULT_CHIP
from worker.memory import reuse_heap
from workloads.prediction.cost_table import CostTable
from workloads.prediction.counted_network import CountedNetwork

RESNET = "pretrained ResNet-18"
TARGETS = {
    "conv3": 1.5,
    "traffic-signs": 1.2,
    **dict.fromkeys(("VGG-like", RESNET, "MLP", "recurrent", "two recurrent layers", "LeNet", "depthwise"), 1.0),
}
"""Least speed over ONNX Runtime."""
RANDOM_NETWORKS = 20
MAX_OUTPUT_ERROR = 1e-4
_EXAMPLES, _ROUNDS, _RESNET_SIZE = 8, 15, 128


def open_session(network: SpikingNetwork, example: Tensor) -> onnxruntime.InferenceSession:
    """ONNX Runtime with all its optimisations, on the twin of a network."""
    file, settings = io.BytesIO(), onnxruntime.SessionOptions()
    twin = build_twin(network, example, frozen=True).eval()
    with warnings.catch_warnings(action="ignore"):  # the tracer's, about the fixed shapes
        torch.onnx.export(twin, (example,), file, input_names=["x"], dynamo=False)  # type: ignore[arg-type]
    settings.intra_op_num_threads = settings.inter_op_num_threads = 1
    return onnxruntime.InferenceSession(file.getvalue(), settings)


@torch.no_grad()
def measure_case(name: str, network: SpikingNetwork, inputs: Tensor, rounds: int = _ROUNDS) -> dict[str, Any]:
    """The row of a network, on the last of its inputs (T, B, ...). The first ones have calibrated it."""
    examples = [x if inputs.stride(0) == 0 else x.contiguous() for x in inputs[:, -_EXAMPLES:].split(1, 1)]
    feeds = [{"x": x.contiguous().numpy()} for x in examples]
    session = open_session(network.eval(), examples[0])
    exact = copy.deepcopy(network)
    exact.set_precision("fp32")
    network.set_precision("fp16")
    wanted = np.stack([exact(x).numpy() for x in examples])
    found = np.stack([session.run(None, feed)[0] for feed in feeds])
    counted = CountedNetwork(network)
    ours, theirs = itertools.cycle(examples), itertools.cycle(feeds)

    def predict() -> Trace:
        return counted.run(SpikingNetwork.__call__, next(ours))[1]

    def run_onnx() -> object:
        return session.run(None, next(theirs))

    costs = CostTable(Chip.load(DEFAULT_CHIP))
    time_in_turns = partial(timing.time_in_turns, rounds=rounds, passes=len(examples))
    timings = time_in_turns({"ours": predict, "onnx": run_onnx})
    with_cost = time_in_turns({"ours": lambda: costs.look_up(predict()), "onnx": run_onnx})
    ours_ms, onnx_ms = (timed.row()["cpu_ms"] for timed in timings.values())
    ops = sum(count.executed_ops for _ in examples for _, _, count in predict()) / len(examples)
    return {
        "net": name,
        "ours_ms": ours_ms,
        "onnx_ms": onnx_ms,
        "over_onnx": timing.ratio(timings["onnx"], timings["ours"]),
        "with_cost_over_onnx": timing.ratio(with_cost["onnx"], with_cost["ours"]),
        "of_peak": 1e3 * ops / ours_ms / timing.measure_peak(),
        "output_error": float(np.linalg.norm(found - wanted) / np.linalg.norm(wanted)),
    }


def load_case(name: str) -> tuple[SpikingNetwork, Tensor]:
    """A network and its inputs."""
    if name != RESNET:
        case = build_case(name)
        return case.network, case.inputs
    backbone = pretrained.load_backbone(pretrained.convert_backbone(pretrained.DEFAULT_BACKBONE))
    images = prepare_input(make_calibration_images(_EXAMPLES, _RESNET_SIZE), backbone.info.input)
    return backbone.network(), images.contiguous()[None]


@torch.no_grad()
def draw_network(seed: int) -> tuple[SpikingNetwork, Tensor]:
    """A random network and its inputs. Its batch norms have their statistics, or it would be silent in evaluation."""
    case = draw_case(seed)
    for module in case.network.modules():
        if isinstance(module, BatchNorm):
            module.momentum = 1.0
    case.network.train()(case.inputs[:, :_EXAMPLES])
    return case.network, case.inputs


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    torch.set_num_threads(1)
    reuse_heap()
    rows = [measure_case(name, *load_case(name)) for name in (("conv3", "MLP") if options.quick else TARGETS)]
    targets = [must(f"{r['net']}: speed over ONNX Runtime", r["over_onnx"], ">=", TARGETS[r["net"]]) for r in rows]
    drawn = []
    for seed in range(1 if options.quick else RANDOM_NETWORKS):
        drawn.append(measure_case(f"random {seed}", *draw_network(seed), _ROUNDS // 2))
    worst = min(row["over_onnx"] for row in drawn)
    targets.append(must(f"worst of {len(drawn)} random networks: speed over ONNX Runtime", worst, ">=", 1.0))
    for row in rows:
        name = f"{row['net']}: the same with the chip's cost"
        targets.append(must(name, row["with_cost_over_onnx"], ">=", TARGETS[row["net"]]))
    worst = min(row["with_cost_over_onnx"] for row in drawn)
    targets.append(must("worst random network: the same with the chip's cost", worst, ">=", 1.0))
    rows += drawn
    error = must("largest error of a twin's output", max(row["output_error"] for row in rows), "<=", MAX_OUTPUT_ERROR)
    finish("inference", options, [0], rows, [*targets, error], ["onnxruntime"])


if __name__ == "__main__":
    main()
