"""Writes a trained model as an ONNX graph: the scaling of its input, the network with its time steps unrolled, softmax.

torch traces the code that also predicts; `neuro_engine.engines.exporting` says how it sees the layers.
"""

from __future__ import annotations

import io
import textwrap
import warnings
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from neuro_engine.layers import Norm, SpikingLayer, WeightNorm
from neurofed.errors import ConfigError
from neurofed.plugins import import_extra
from neurofed.storage.files import write_atomically
from workloads.prediction.export import ExportedModel, prepare_export
from workloads.prediction.model_file import TrainedModel

OPSET = 17
_BATCH_AXIS = "N"
_TRACED_BATCH_SIZE = 2
"""An axis of 1 could be broadcast or dropped, and the graph would then not take other batches."""
_CHECKED_BATCH_SIZE = 5
_TOLERANCE = 0.05
"""Largest difference in most of the checked examples, as a fraction of the largest output."""
_ONLY_FATAL = 4
_MAX_REASON_CHARS = 200


class _Pipeline(nn.Module):
    """All that the graph computes."""

    def __init__(self, model: ExportedModel) -> None:
        super().__init__()
        self.network, self._model = model.network, model

    def forward(self, examples: Tensor) -> tuple[Tensor, ...]:
        inputs, reading = self._model.input.encode(examples), self._model.reading
        classify = reading and reading.classify
        outputs, unknown_scores = classify(self.network, inputs) if classify else (self.network(inputs), None)
        outputs = outputs.float().softmax(-1) if self._model.classes else outputs
        return (outputs,) if unknown_scores is None else (outputs, unknown_scores.float())


def write_onnx(model: TrainedModel, path: Path) -> None:
    """Write the graph, if it has the model's answers in ONNX Runtime.

    `docs/how-to/use-a-trained-model.md` describes its input, outputs and metadata.

    Raises:
        ConfigError: if the model cannot be traced, or the extra `onnx` is missing.
        StorageError: if the file cannot be written.
    """
    onnx, runtime = import_extra("onnx", "onnx"), import_extra("onnxruntime", "onnx")
    exported = prepare_export(model, "ONNX")
    examples = exported.draw_examples(_CHECKED_BATCH_SIZE)
    with torch.no_grad():
        expected = _Pipeline(exported)(examples)
    _fold_weight_norms(exported.network)
    try:
        graph = onnx.load_from_string(_trace(exported, len(expected)))
    except (AttributeError, RuntimeError, TypeError) as error:  # the code of a plug-in may fail in any of these ways
        raise _explain(model, str(error)) from error
    if not graph.graph.input:
        raise _explain(model, "its input leaves torch, for example as a NumPy array")
    _set_shapes(graph, exported)
    metadata = {**exported.metadata, "input": exported.input.description}
    onnx.helper.set_model_props(graph, {name: str(value) for name, value in metadata.items()})
    content = graph.SerializeToString()
    del graph  # a pretrained network is large
    if problem := _compare(runtime, content, {exported.input.name: examples.numpy()}, expected):
        raise _explain(model, problem)
    write_atomically(path, content)


def _compare(runtime: Any, content: bytes, inputs: dict[str, Any], expected: tuple[Tensor, ...]) -> str:
    """How the graph differs from the network; empty if it does not. Rounding may flip a spike in some examples."""
    options = runtime.SessionOptions()
    options.intra_op_num_threads, options.log_severity_level = torch.get_num_threads(), _ONLY_FATAL
    try:
        outputs = runtime.InferenceSession(content, options, ["CPUExecutionProvider"]).run(None, inputs)
    except Exception as error:  # its errors have no common class
        return f"ONNX Runtime cannot run the graph: {error}"
    for ours, theirs in zip(expected, map(torch.from_numpy, outputs), strict=True):
        if ours.shape != theirs.shape:
            return f"the graph returns the shape {tuple(theirs.shape)}, not {tuple(ours.shape)}"
        differences = (ours - theirs).abs().reshape(len(ours), -1).amax(1)
        if not differences.median() <= _TOLERANCE * ours.abs().max():
            return f"in ONNX Runtime, the outputs differ by {differences.median():.3g}"
    return ""


def _explain(model: TrainedModel, reason: str) -> ConfigError:
    reason = textwrap.shorten(reason.strip().partition("\n")[0], _MAX_REASON_CHARS)
    return ConfigError(f"a model of {model.workload!r} cannot be traced for ONNX ({reason}); export FILE.safetensors")


@torch.no_grad()
def _fold_weight_norms(network: nn.Module) -> None:
    """Standardise the weights once, so that the graph has the same bits as the engines."""
    for layer in network.modules():
        if isinstance(layer, SpikingLayer) and type(layer.norm) is WeightNorm:
            layer.weight.copy_(layer.synapse_weights()[0])
            layer.norm, layer.gain = Norm(), None


@torch.no_grad()
def _trace(model: ExportedModel, output_count: int) -> bytes:
    pipeline, example, file = _Pipeline(model).eval(), model.draw_examples(_TRACED_BATCH_SIZE), io.BytesIO()
    outputs = ["probabilities" if model.classes else "outputs", "unknown_score"][:output_count]
    with warnings.catch_warnings():
        # Checks of shapes warn in a trace. This exporter is deprecated, but the new one needs more packages and time.
        warnings.simplefilter("ignore")
        torch.onnx.export(
            pipeline, (example,), file,  # type: ignore[arg-type]
            input_names=[model.input.name], output_names=outputs, opset_version=OPSET, dynamo=False,
            dynamic_axes={model.input.name: {0: _BATCH_AXIS}},
        )  # fmt: skip
    return file.getvalue()


def _set_shapes(graph: Any, model: ExportedModel) -> None:
    """The exporter cannot infer the shapes of a classifier's outputs, and gives their axes arbitrary names."""
    for output in graph.graph.output if model.classes else ():
        axes = output.type.tensor_type.shape.dim
        del axes[:]
        axes.add(dim_param=_BATCH_AXIS)
        if output.name == "probabilities":
            axes.add(dim_value=len(model.classes))
