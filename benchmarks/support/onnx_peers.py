"""A ReLU network in ONNX Runtime, in float32 and in int8."""

from __future__ import annotations

import itertools
import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import onnxruntime
import torch
from onnxruntime import quantization
from torch import Tensor

from neuro_engine.kernels.integer_check import choose_instructions


class _Calibration(quantization.CalibrationDataReader):  # type: ignore[misc]
    def __init__(self, feeds: list[dict[str, Any]]) -> None:
        self._feeds = iter(feeds)

    def get_next(self) -> dict[str, Any] | None:
        return next(self._feeds, None)


def quantize_graph(
    source: Path, target: Path, feeds: list[dict[str, Any]], form: Any = quantization.QuantFormat.QDQ
) -> None:
    """Write a graph in int8, calibrated on these inputs."""
    quantization.quant_pre_process(source, fused := target.with_suffix(".fused.onnx"), skip_symbolic_shape=True)
    quantization.quantize_static(
        fused, target, _Calibration(feeds), form, per_channel=True, reduce_range=choose_instructions() != "dot",
        activation_type=quantization.QuantType.QUInt8, weight_type=quantization.QuantType.QInt8,
    )  # fmt: skip


def open_peers(network: torch.nn.Module, images: list[Tensor], work: Path) -> dict[str, Callable[[], object]]:
    """A call of each form of a ReLU network, with all of ONNX Runtime's optimisations."""
    feeds, files = [{"x": image.numpy()} for image in images], {"float32": work / "float32.onnx"}
    with warnings.catch_warnings(action="ignore"):  # the tracer's, about the fixed shapes
        torch.onnx.export(network, (images[0],), files["float32"], input_names=["x"], dynamo=False)
    for form in quantization.QuantFormat:
        files[form.name] = work / f"{form.name}.onnx"
        quantize_graph(files["float32"], files[form.name], feeds, form)
    settings, turns = onnxruntime.SessionOptions(), itertools.cycle(feeds)
    settings.intra_op_num_threads = settings.inter_op_num_threads = 1
    sessions = {form: onnxruntime.InferenceSession(file, settings) for form, file in files.items()}
    return {form: partial(lambda one: one.run(None, next(turns)), session) for form, session in sessions.items()}
