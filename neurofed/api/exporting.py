"""The export to ONNX, for `neurofed export`, `neurofed upscale --onnx` and `Run.export`."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from workloads.export.classifier import describe_classifier
from workloads.export.folder import Export, write_export
from workloads.prediction.export import describe_origin
from workloads.prediction.model_file import TrainedModel
from workloads.task import as_task


def write_onnx(model: TrainedModel, path: Path, check: Path | None = None) -> Export:
    """Export a trained model. `path` and `check` are as in `write_export`."""
    with model.prepare_task() as task:
        load = as_task(task).upscaler()
        student = load(model.weights).student if load else None
    if student is not None:
        return write_upscaler(student, path, describe_origin(model), check=check)
    return write_export(describe_classifier(model), path, check)


def write_upscaler(
    student: Any, path: Path, origin: Mapping[str, object], denoise: bool | None = None, check: Path | None = None
) -> Export:
    """Export the network of a `FileUpscaler`. The arguments are those of `describe_upscaler` and `write_export`."""
    from workloads.super_resolution.onnx_file import describe_upscaler

    return write_export(describe_upscaler(student, origin, denoise), path, check)
