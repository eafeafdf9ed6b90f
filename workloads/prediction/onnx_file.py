"""Writes a trained model as an ONNX graph: the scaling of its input, the network with its time steps unrolled, softmax.

torch traces the code that also predicts; `neuro_engine.engines.exporting` says how it sees the layers.
"""

from __future__ import annotations

import contextlib
import io
import textwrap
import warnings
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.layers import Norm, SpikingLayer, WeightNorm
from neurofed.errors import ConfigError
from neurofed.plugins import import_extra
from neurofed.storage.files import write_atomically
from workloads.prediction import TensorInput
from workloads.prediction.export import (
    CHECKED_BATCH_SIZE,
    ExportedModel,
    describe_difference,
    find_module_call,
    prepare_export,
)
from workloads.prediction.model_file import TrainedModel

OPSET = 17
_BATCH_AXIS = "N"
_TRACED_BATCH_SIZE = 2
"""An axis of 1 could be broadcast or dropped, and the graph would then not take other batches."""
_ONLY_FATAL = 4
_MAX_REASON_CHARS = 200
_TRACING_ERRORS = (AttributeError, RuntimeError, TypeError)
"""The code of a plug-in may fail in any of these ways."""


@mark_workload_module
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


def write_onnx(model: TrainedModel, path: Path, given: TensorInput | None = None) -> None:
    """Write the graph, if it has the model's answers in ONNX Runtime. `given` is as in `prepare_export`.

    `docs/engine.md` describes its input, outputs and metadata.

    Raises:
        ConfigError: if the model cannot be traced, or the extra `onnx` is missing.
        StorageError: if the file cannot be written.
    """
    onnx, runtime = import_extra("onnx", "onnx"), import_extra("onnxruntime", "onnx")
    exported = prepare_export(model, "ONNX", given)
    examples = exported.draw_examples(CHECKED_BATCH_SIZE)
    with torch.no_grad():
        expected = _Pipeline(exported)(examples)
    _fold_weight_norms(exported.network)
    try:
        graph = onnx.load_from_string(_trace(exported, len(expected)))
    except _TRACING_ERRORS as error:
        raise _explain(model, _find_failing_layer(exported) + str(error).strip()) from error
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
    """How the graph differs from the network; empty if it does not."""
    options = runtime.SessionOptions()
    options.intra_op_num_threads, options.log_severity_level = torch.get_num_threads(), _ONLY_FATAL
    try:
        outputs = runtime.InferenceSession(content, options, ["CPUExecutionProvider"]).run(None, inputs)
    except Exception as error:  # its errors have no common class
        return f"ONNX Runtime cannot run the graph: {error}"
    for ours, theirs in zip(expected, map(torch.from_numpy, outputs), strict=True):
        if ours.shape != theirs.shape:
            return f"the graph returns the shape {tuple(theirs.shape)}, not {tuple(ours.shape)}"
        if difference := describe_difference(ours, theirs):
            return f"in ONNX Runtime, {difference}"
    return ""


def _explain(model: TrainedModel, reason: str) -> ConfigError:
    reason = textwrap.shorten(reason.strip().partition("\n")[0], _MAX_REASON_CHARS)
    return ConfigError(f"a model of {model.workload!r} cannot be traced for ONNX ({reason}); export FILE.safetensors")


@torch.no_grad()
def _find_failing_layer(model: ExportedModel) -> str:
    """The innermost layer of a user's module that cannot be traced alone, as the start of a message."""
    if (call := find_module_call(model.network)) is None:
        return ""
    inputs: dict[nn.Module, tuple[Any, ...]] = {}  # in the order in which the first calls end

    def keep(layer: nn.Module, arguments: tuple[Any, ...], _output: Any) -> None:
        inputs.setdefault(layer, arguments)

    names = {layer: name for name, layer in call.module.named_modules() if name}
    with contextlib.ExitStack() as hooks:
        for layer in names:
            hooks.enter_context(layer.register_forward_hook(keep))
        _Pipeline(model)(model.draw_examples(_TRACED_BATCH_SIZE))
    for layer, arguments in inputs.items():
        try:
            _export(layer, arguments)
        except _TRACING_ERRORS:
            return f"the layer {names[layer]}, {type(layer).__name__}: "
    return f"{type(call.module).__name__}.forward: "


@torch.no_grad()
def _fold_weight_norms(network: nn.Module) -> None:
    """Standardise the weights once, so that the graph has the same bits as the engines."""
    for layer in network.modules():
        if isinstance(layer, SpikingLayer) and type(layer.norm) is WeightNorm:
            layer.weight.copy_(layer.synapse_weights()[0])
            layer.norm, layer.gain = Norm(), None


@torch.no_grad()
def _trace(model: ExportedModel, output_count: int) -> bytes:
    outputs = ["probabilities" if model.classes else "outputs", "unknown_score"][:output_count]
    return _export(
        _Pipeline(model).eval(), (model.draw_examples(_TRACED_BATCH_SIZE),),
        input_names=[model.input.name], output_names=outputs, dynamic_axes={model.input.name: {0: _BATCH_AXIS}},
    )  # fmt: skip


def _export(module: nn.Module, arguments: tuple[Any, ...], **options: Any) -> bytes:
    file = io.BytesIO()
    with warnings.catch_warnings():
        # Checks of shapes warn in a trace. This exporter is deprecated, but the new one needs more packages and time.
        warnings.simplefilter("ignore")
        torch.onnx.export(module, arguments, file, opset_version=OPSET, dynamo=False, **options)  # type: ignore[arg-type]
    return file.getvalue()


def _set_shapes(graph: Any, model: ExportedModel) -> None:
    """The exporter cannot infer the shapes of a classifier's outputs, and gives their axes arbitrary names."""
    if model.classes:
        for output in graph.graph.output:
            axes = output.type.tensor_type.shape.dim
            del axes[:]
            axes.add(dim_param=_BATCH_AXIS)
            if output.name == "probabilities":
                axes.add(dim_value=len(model.classes))
