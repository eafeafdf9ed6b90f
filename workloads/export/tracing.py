"""Traces a trained model as an ONNX graph: the encoding of its input, the unrolled time steps, and softmax.

torch traces the code that also predicts; `neuro_engine.engines.exporting` says how it sees the layers.
"""

from __future__ import annotations

import contextlib
import io
import textwrap
import warnings
from typing import Any
from unittest.mock import patch

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.layers import Norm, SpikingLayer, WeightNorm
from neuro_engine.models.pretrained.xclip.spiking import TokenLinear
from neurofed.errors import ConfigError
from neurofed.plugins import import_extra
from workloads.export.nodes import OPSET
from workloads.prediction.export import (
    CHECKED_BATCH_SIZE,
    ExportedModel,
    describe_difference,
    find_module_call,
)
from workloads.pretrained.network import WithBackbone
from workloads.registry import SCRIPT_WORKLOAD

_BATCH_AXIS = "N"
_TRACED_BATCH_SIZE = 2
"""An axis of 1 could be broadcast or dropped, and the graph would then not take other batches."""
_ONLY_FATAL = 4
_MAX_REASON_CHARS = 200
_TRACING_ERRORS = (AttributeError, RuntimeError, TypeError)
"""The code of a plug-in may fail in any of these ways."""


@mark_workload_module
class Pipeline(nn.Module):
    """All that the graph computes."""

    def __init__(self, model: ExportedModel) -> None:
        super().__init__()
        self.network, self._model = model.network, model
        if isinstance(model.network, WithBackbone):
            self.trained = model.network.trained  # a trace needs all parameters, also those outside the layers

    def forward(self, examples: Tensor) -> tuple[Tensor, ...]:
        inputs, reading = self._model.input.encode(examples), self._model.reading
        classify = reading and reading.classify
        outputs, unknown_scores = classify(self.network, inputs) if classify else (self.network(inputs), None)
        outputs = outputs.float().softmax(-1) if self._model.classes else outputs
        return (outputs,) if unknown_scores is None else (outputs, unknown_scores.float())


@mark_workload_module
class _Surrogate(nn.Module):
    """A surrogate function of SpikingJelly under another class."""

    def __init__(self, function: Any) -> None:
        super().__init__()
        self.function, self.spiking = function, getattr(function, "spiking", True)

    def forward(self, x: Tensor) -> Any:
        return self.function(x)


def trace_graph(model: ExportedModel) -> Any:
    """The `ModelProto`, if it has the network's outputs in ONNX Runtime. The network's weight norms are folded.

    Raises:
        ConfigError: if the model cannot be traced, or the extra `onnx` is missing.
    """
    onnx, runtime = import_extra("onnx", "onnx"), import_extra("onnxruntime", "onnx")
    examples = model.draw_examples(CHECKED_BATCH_SIZE if model.input.batched else 1)
    with torch.no_grad():
        expected = Pipeline(model)(examples)
    _prepare_layers(Pipeline(model))
    try:
        content = _trace(model, len(expected))
    except _TRACING_ERRORS as error:
        raise _explain(model, _find_failing_layer(model) + str(error).strip()) from error
    graph = onnx.load_from_string(content)
    if not graph.graph.input:
        raise _explain(model, "its input leaves torch, for example as a NumPy array")
    # The check of the export's folder runs single examples, so a batch is checked here
    if model.input.batched and (problem := _compare(runtime, content, {model.input.name: examples.numpy()}, expected)):
        raise _explain(model, problem)
    _set_shapes(graph, model)
    return graph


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


def _explain(model: ExportedModel, reason: str) -> ConfigError:
    reason = textwrap.shorten(reason.strip().partition("\n")[0], _MAX_REASON_CHARS)
    workload = model.metadata["workload"]
    advice = "use run.load_into(module)" if workload == SCRIPT_WORKLOAD else "export FILE.safetensors"
    return ConfigError(f"a model of {workload!r} cannot be traced for ONNX ({reason}); {advice}")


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
        Pipeline(model)(model.draw_examples(_TRACED_BATCH_SIZE))
    for layer, arguments in inputs.items():
        try:
            _export(layer, arguments)
        except _TRACING_ERRORS:
            return f"the layer {names[layer]}, {type(layer).__name__}: "
    return f"{type(call.module).__name__}.forward: "


@torch.no_grad()
def _prepare_layers(network: nn.Module) -> None:
    """Standardise the weights once, so that the graph has the same bits as the engines, and unpack those in bytes."""
    for layer in network.modules():
        if isinstance(layer, TokenLinear):
            layer.unpack_for_export()
        if type(surrogate := getattr(layer, "surrogate_function", None)).__module__.startswith("spikingjelly."):
            # With a surrogate that SpikingJelly does not know, its neurons use plain torch, not its own operators
            layer.surrogate_function = _Surrogate(surrogate)
        if isinstance(layer, SpikingLayer) and type(layer.norm) is WeightNorm:
            layer.weight.copy_(layer.synapse_weights()[0])
            layer.norm, layer.gain = Norm(), None


@torch.no_grad()
def _trace(model: ExportedModel, output_count: int) -> bytes:
    outputs = ["probabilities" if model.classes else "outputs", "unknown_score"][:output_count]
    names = (_BATCH_AXIS if model.input.batched else "", model.input.free_axis)
    axes = {axis: name for axis, name in enumerate(names) if name}
    return _export(
        Pipeline(model).eval(), (model.draw_examples(_TRACED_BATCH_SIZE if model.input.batched else 1),),
        input_names=[model.input.name], output_names=outputs, dynamic_axes={model.input.name: axes},
    )  # fmt: skip


def _export(module: nn.Module, arguments: tuple[Any, ...], **options: Any) -> bytes:
    file = io.BytesIO()
    # At an error, torch prints its whole graph, and no option turns that off
    with warnings.catch_warnings(), patch.object(torch._C, "_jit_onnx_log", lambda *_: None, create=True):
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
