"""Trained models: of a run, or in a model file that works without the run and without its training data."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from neurofed.api.run_folder import find_model, open_stored_run
from neurofed.errors import ConfigError
from neurofed.system.siblings import SIBLING_PACKAGES, import_siblings

if TYPE_CHECKING:
    from workloads.prediction.model_file import TrainedModel

_OTHER_FORMATS = (
    *(".pt", ".pt2", ".pth", ".ckpt", ".pte", ".pkl", ".npy", ".npz", ".h5", ".hdf5", ".keras", ".pb", ".tflite"),
    *(".ort", ".engine", ".trt", ".mlmodel", ".mlpackage", ".gguf"),
)
"""Endings for which other tools expect a format of their own."""


def load_from_run(run: str, out: Path) -> TrainedModel:
    """The current model of a run, or another one of its models.

    Args:
        run: name of a run in `out`, or the path of any run's folder. `RUN@best` and `RUN@ROUND` choose a model.
        out: folder of the runs.

    Raises:
        RunNotFoundError: if there is no such run.
        CheckpointError: if it has not finished a round, or the chosen model is not stored.
    """
    folder, choice = find_model(out, run)
    return open_stored_run(folder).load_model(choice)


def write(model: TrainedModel, path: Path) -> None:
    """Write a model file, or a graph for other tools if the name ends with `.onnx` or `.nir`.

    Raises:
        ConfigError: if the model reads no files, the format cannot describe its network, or the ending is that of a
            format that is not supported.
        StorageError: if the file cannot be written.
    """
    from workloads.prediction import model_file

    model.require_complete()
    ending = path.suffix.lower()
    if ending in _OTHER_FORMATS:
        raise ConfigError(f"{path}: the format {ending} is not supported; use the ending .safetensors, .onnx or .nir")
    if ending == ".onnx":
        from neurofed.api.exporting import write_onnx

        write_onnx(model, path)
    elif ending == ".nir":
        from workloads.prediction.nir_file import write_nir

        write_nir(model, path)
    else:
        model_file.write(_make_standalone(model), path)


def _make_standalone(model: TrainedModel) -> TrainedModel:
    """A user's module needs no training data, so it has a file also if it classifies none."""
    from workloads.task import as_task
    from workloads.traits import describe_settings

    if describe_settings(model.settings).is_users_module:
        with model.prepare_task() as task:
            if as_task(task).file_input() is None:
                return model
    return model.make_standalone(model.predictor().input_spec)


def read(path: Path) -> TrainedModel:
    """Read a model file. Errors are those of `workloads.prediction.model_file.read`."""
    import_siblings(*SIBLING_PACKAGES)
    from workloads.prediction import model_file

    return model_file.read(path)
