"""A graph in ONNX Runtime and in OpenVINO, on one thread, and the rows that compare them with NeuroFed."""

from __future__ import annotations

import logging
import statistics
import sys
import warnings
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from numpy.typing import NDArray
from support.results import Row

from benchmarks.inference.peer_command import BFLOAT16, FLOAT32, INT8, ONNX_RUNTIME, OPENVINO, Runner, open_graph
from benchmarks.support.builds import list_levels
from benchmarks.support.onnx_peers import quantize_graph
from benchmarks.support.snn import timing

OURS = "NeuroFed"
RUNTIMES_FOLDER = Path(__file__).parents[2] / ".venv" / "runtimes"
"""Where `make bench` installs OpenVINO and NNCF, without their package for telemetry."""
sys.path.append(str(RUNTIMES_FOLDER))


def export_graph(network: torch.nn.Module, example: torch.Tensor, file: Path, *, any_size: bool = False) -> Path:
    """Write a network as ONNX."""
    axes = {"x": {2: "rows", 3: "columns"}} if any_size else None
    with warnings.catch_warnings(action="ignore"):  # the tracer's, about the fixed shapes
        torch.onnx.export(network, (example,), file, input_names=["x"], dynamic_axes=axes, dynamo=False)
    return file


def list_float_peers(level: str) -> list[tuple[str, str]]:
    """Runtimes and number formats. ONNX Runtime has no switch that would limit it to an older build's instructions."""
    import openvino

    if level != list_levels()[0]:
        return [(OPENVINO, FLOAT32)]
    has_bfloat16 = "BF16" in openvino.Core().get_property("CPU", "OPTIMIZATION_CAPABILITIES")
    return [(ONNX_RUNTIME, FLOAT32), (OPENVINO, FLOAT32), *([(OPENVINO, BFLOAT16)] if has_bfloat16 else [])]


def open_peers(
    level: str, graph: Path, shape: Sequence[int], calibration: Sequence[NDArray[Any]] = ()
) -> dict[str, Runner]:
    """The peers by name. With inputs for a calibration, there are int8 forms too. OpenVINO runs those of both tools."""
    peers = {f"{runtime}, {kind}": open_graph(runtime, kind, graph, shape) for runtime, kind in list_float_peers(level)}
    if not calibration:
        return peers
    peers[f"{OPENVINO}, {INT8}"] = open_graph(OPENVINO, INT8, _quantize_for_openvino(graph, calibration), shape)
    if not (file := graph.with_suffix(f".{level}.onnx")).exists():
        quantize_graph(graph, file, [{"x": x} for x in calibration])
    peers[f"{OPENVINO}, {INT8} of {ONNX_RUNTIME}"] = open_graph(OPENVINO, INT8, file, shape)
    if level == list_levels()[0]:
        peers[f"{ONNX_RUNTIME}, {INT8}"] = open_graph(ONNX_RUNTIME, INT8, file, shape)
    return peers


def _quantize_for_openvino(graph: Path, calibration: Sequence[NDArray[Any]]) -> Path:
    if not (file := graph.with_suffix(".xml")).exists():
        import nncf
        import openvino

        nncf.set_log_level(logging.ERROR)
        model, preset = openvino.Core().read_model(graph), nncf.QuantizationPreset.MIXED
        quantized = nncf.quantize(model, nncf.Dataset(calibration), preset=preset, subset_size=len(calibration))
        openvino.save_model(quantized, file, compress_to_fp16=False)
    return file


def compare(
    timings: Mapping[str, timing.Timing], qualities: Mapping[str, Row], keeps_quality: Callable[[Row], bool]
) -> list[Row]:
    """A row for each contestant, with our speed over it. The strongest peer is the fastest that keeps the quality."""
    rows: list[Row] = [
        {"contestant": name, "cpu_ms": 1e3 * statistics.median(timed.cpu_s), **qualities.get(name, {})}
        for name, timed in timings.items()
    ]
    peers = [row for row in rows if row["contestant"] != OURS]
    for row in peers:
        row["our_speed"] = timing.ratio(timings[row["contestant"]], timings[OURS])
    min(filter(keeps_quality, peers), key=lambda row: row["our_speed"])["is_strongest"] = True
    return rows
