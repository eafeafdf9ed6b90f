"""One image through a converted backbone that counts, and through its ReLU network in ONNX Runtime.

All get one image of 128 pixels at a time, on one thread, in turns. The peer is quantised statically, by channel, in
both of ONNX Runtime's formats, and the faster one counts. Its weights have 7 bits where 8 would saturate AVX2's sums.
The peak is that of 8-bit products in registers. A product with a 16-bit weight takes twice as long.
"""

from __future__ import annotations

import ctypes
import itertools
import warnings
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import onnxruntime
import torch
from onnxruntime import quantization
from torch import Tensor

from benchmarks.pretrained.federation import write_tiny_backbone
from benchmarks.support.common import must
from benchmarks.support.ledger import Ledger, Row
from benchmarks.support.snn import timing
from neuro_engine.kernels import build
from neuro_engine.kernels.integer_check import choose_instructions
from neuro_engine.kernels.native.binding import int64, kernel
from neuro_engine.models import prepare_input, pretrained
from neuro_engine.models.pretrained.calibration_images import make_calibration_images
from neuro_engine.trace import Trace

BACKBONES = {"ResNet-18": "timm/resnet18.a1_in1k", "ResNet-50": "timm/resnet50.a1_in1k"}
_LEAST_SPEED = 1.2
_IMAGES, _SIZE, _ROUNDS, _PEAK_REPEATS = 8, 128, 15, 10**6


class _Calibration(quantization.CalibrationDataReader):  # type: ignore[misc]
    def __init__(self, feeds: list[dict[str, Any]]) -> None:
        self._feeds = iter(feeds)

    def get_next(self) -> dict[str, Any] | None:
        return next(self._feeds, None)


def open_peers(network: torch.nn.Module, images: list[Tensor], work: Path) -> dict[str, Callable[[], object]]:
    """A call of each form of a ReLU network, with all of ONNX Runtime's optimisations."""
    feeds, files = [{"x": image.numpy()} for image in images], {"float32": work / "float32.onnx"}
    with warnings.catch_warnings(action="ignore"):  # the tracer's, about the fixed shapes
        torch.onnx.export(network, (images[0],), files["float32"], input_names=["x"], dynamo=False)
    quantization.quant_pre_process(files["float32"], fused := work / "fused.onnx", skip_symbolic_shape=True)
    for form in quantization.QuantFormat:
        files[form.name] = work / f"{form.name}.onnx"
        quantization.quantize_static(
            fused, files[form.name], _Calibration(feeds), form, per_channel=True,
            reduce_range=choose_instructions() != "dot", activation_type=quantization.QuantType.QUInt8,
            weight_type=quantization.QuantType.QInt8,
        )  # fmt: skip
    settings, turns = onnxruntime.SessionOptions(), itertools.cycle(feeds)
    settings.intra_op_num_threads = settings.inter_op_num_threads = 1
    sessions = {form: onnxruntime.InferenceSession(file, settings) for form, file in files.items()}
    return {form: partial(lambda one: one.run(None, next(turns)), session) for form, session in sessions.items()}


def _multiply_at_peak() -> int:
    """Returns the number of products."""
    repeat = kernel("repeat_integer_products")
    repeat.restype = ctypes.c_int64
    return int(repeat(int64(_PEAK_REPEATS)))


def measure_peak() -> float:
    """The 8-bit products in a CPU second."""
    timed = timing.time_in_turns({"peak": _multiply_at_peak}, rounds=_ROUNDS, passes=_IMAGES)["peak"]
    return 1e3 * _multiply_at_peak() / timed.row()["cpu_ms"]


@torch.no_grad()
def _time_backbone(name: str, work: Path, rounds: int) -> Row:
    backbone = pretrained.load_backbone(pretrained.convert_backbone(name))
    images = list(prepare_input(make_calibration_images(_IMAGES, _SIZE), backbone.info.input).contiguous().split(1))
    network, layers, trace, layer_trace = backbone.network(), backbone.network(trainable=True), Trace(), Trace()
    with network.recording(trace), layers.recording(layer_trace):
        same = all(torch.equal(network(image[None]), layers(image[None])) for image in images)
    same, products = same and list(trace) == list(layer_trace), sum(count.dense_ops for *_, count in trace) / _IMAGES
    turns = itertools.cycle(images)
    calls: dict[str, Callable[[], object]] = {"ours": lambda: network(next(turns)[None]), "peak": _multiply_at_peak}
    with network.recording(Trace()):
        peers = open_peers(pretrained.load_relu_network(name), images, work)
        timings = timing.time_in_turns(calls | peers, rounds=rounds, passes=_IMAGES)
    ms = {key: timed.row()["cpu_ms"] for key, timed in timings.items()}
    best, peak_per_ms = (
        min((form.name for form in quantization.QuantFormat), key=ms.__getitem__),
        _multiply_at_peak() / ms["peak"],
    )
    return {
        "ours_ms": ms["ours"],
        "float32_ms": ms["float32"],
        "int8_ms": ms[best],
        "int8_format": best,
        "over_int8": timing.ratio(timings[best], timings["ours"]),
        "over_int8_quartiles": timing.ratio_quartiles(timings[best], timings["ours"]),
        "products": products,
        "peak_per_s": 1e3 * peak_per_ms,
        "of_peak": products / ms["ours"] / peak_per_ms,
        "same_as_float": same,
        "instructions": f"{build.level()}, {choose_instructions()}",
    }


def measure(ledger: Ledger, work: Path, quick: bool) -> list[Row]:
    """A row for each backbone."""
    return [
        ledger.once({"net": net}, partial(_time_backbone, name, work, 1 if quick else _ROUNDS), needed=True)
        for net, name in ({"tiny": write_tiny_backbone(work)} if quick else BACKBONES).items()
    ]


def list_targets(rows: Sequence[Row]) -> Iterator[Row]:
    """The targets of the backbones among the rows."""
    for row in (row for row in rows if "net" in row):
        yield must(f"{row['net']}: speed over ONNX Runtime with int8", row["over_int8"], ">=", _LEAST_SPEED)
        yield must(f"{row['net']}: has the spikes and counts of the float engines", int(row["same_as_float"]), "==", 1)
