"""Writes a trained model as a NIR graph, for other simulators and chips."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Any

import torch
from torch import nn

from neuro_engine.interop.adapted_module import ScoreNetwork
from neuro_engine.interop.nir_import import OVER_TIME
from neuro_engine.layer_names import iter_children
from neuro_engine.layers import EngineLayer
from neuro_engine.network import SpikingNetwork
from neuro_engine.nir_io import DT, check_neurons, from_nir, to_nir
from neuro_engine.uncounted import is_library_neuron
from neurofed.errors import ConfigError
from neurofed.plugins import import_extra
from neurofed.storage.files import write_atomically
from workloads.prediction.capture import capture_file
from workloads.prediction.export import (
    CHECKED_BATCH_SIZE,
    ExportedModel,
    describe_difference,
    find_module_call,
    has_plain_forward,
    prepare_export,
)
from workloads.prediction.model_file import TrainedModel

_LOG = logging.getLogger(__name__)


def write_nir(model: TrainedModel, path: Path) -> None:
    """Write the graph. Its metadata have the run, the classes as JSON, the time steps and what the input is.

    Raises:
        ConfigError: if NIR cannot describe the network, or the package `nir` is missing.
        StorageError: if the file cannot be written.
    """
    nir = import_extra("nir", "interop")
    exported = prepare_export(model, "NIR")
    try:
        check_neurons(exported.network)
        _check_host_part(exported)
        steps, _, *sample = _find_shape(exported)
        graph = to_nir(_find_layers(exported.network), sample)
        if isinstance(exported.network, ScoreNetwork):  # a user's module may have hooks
            if exported.network.readout in ("last", "max"):
                graph.metadata[OVER_TIME] = exported.network.readout
            _check_outputs(exported, graph)
    except ValueError as error:
        raise ConfigError(f"cannot write {path}: {error}; export FILE.onnx or FILE.safetensors instead") from None
    graph.metadata |= {**exported.metadata, "steps": steps, "dt": DT}
    graph.metadata["input"] = exported.input.encoded or exported.input.description
    write_atomically(path, capture_file(lambda file: nir.write(file, graph), ".nir"))
    if any(isinstance(node, nir.LI) for node in graph.nodes.values()):
        _LOG.warning(
            "the readout of this network leaks, so %s has an LI node, which snnTorch and SpikingJelly cannot read; for "
            "them, train a network such as workload.model=vgg9",
            path,
        )


def _find_layers(network: SpikingNetwork) -> SpikingNetwork:
    """The network, or the layers of a user's module in it. Raises a ValueError unless these are a chain of ours."""
    if (call := find_module_call(network)) is None:
        return network
    module = call.module
    if any(map(is_library_neuron, module.modules())):
        name = type(module).__name__
        raise ValueError(f"NIR takes only converted neurons, but {name} was not converted, as the run's notes say")
    own_forward = type(module).forward not in (nn.Sequential.forward, SpikingNetwork.forward)
    if own_forward or call.layout != "time-first" or call.output:
        foreign = [name for name, layer in module.named_children() if not isinstance(layer, EngineLayer)]
        names = [f"{type(module).__name__}.forward"] if own_forward else foreign or [type(module).__name__]
        raise ValueError(
            f"NIR has no nodes for {', '.join(names)}: it takes a Sequential of NeuroFed's layers, or a module of "
            "snnTorch or SpikingJelly that was converted"
        )
    return module if isinstance(module, SpikingNetwork) else SpikingNetwork(dict(iter_children(module)))


@torch.no_grad()
def _check_outputs(model: ExportedModel, graph: Any) -> None:
    """Raise a ValueError unless the graph has the network's outputs, as the sum, mean or last of its time steps."""
    inputs = model.input.encode(model.draw_examples(CHECKED_BATCH_SIZE))
    scores = from_nir(graph).eval()(inputs).float()
    expected = model.network(inputs).float()
    candidates = (scores.sum(0), scores.mean(0), scores[-1]) if scores.dim() > expected.dim() else (scores,)
    if all(differences := [describe_difference(expected, candidate) for candidate in candidates]):
        raise ValueError(f"the module computes more than its layers, such as a hook: {differences[0]}")


def _check_host_part(model: ExportedModel) -> None:
    """Raise a ValueError if the graph of the layers would lack a part of the model."""
    network = model.network
    if others := [name for name, part in network.named_children() if name != "layers" and part.state_dict()]:
        raise ValueError(f"the host computes the model's {' and '.join(others)}, and NIR only gets the chip's layers")
    if not (has_plain_forward(network) or model.input.encoded):
        raise ValueError(f"{type(network).__name__}.forward computes more than its layers, and NIR only gets those")


@torch.no_grad()
def _find_shape(model: ExportedModel) -> torch.Size:
    """The shape (T, 1, ...) of what the layers take."""
    shapes: list[torch.Size] = []
    with model.network.layers.register_forward_pre_hook(lambda _, inputs: shapes.append(inputs[0].shape)):
        model.network(model.input.encode(model.draw_examples(1)))
    return shapes[0]
