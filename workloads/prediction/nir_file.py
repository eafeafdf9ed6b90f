"""Writes a trained model as a NIR graph, for other simulators and chips."""

from __future__ import annotations

import logging
from pathlib import Path

import torch

from neuro_engine.nir_io import DT, check_neurons, to_nir
from neurofed.errors import ConfigError
from neurofed.plugins import import_extra
from neurofed.storage.files import write_atomically
from workloads.prediction.capture import capture_file
from workloads.prediction.export import ExportedModel, has_plain_forward, prepare_export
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
        graph = to_nir(exported.network, sample)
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
