"""Writes a trained model as a NIR graph, for other simulators and chips."""

from __future__ import annotations

import json
from pathlib import Path

from neuro_engine.network import SpikingNetwork
from neuro_engine.nir_io import to_nir
from neurofed.errors import ConfigError
from neurofed.storage.files import write_atomically
from workloads import registry
from workloads.parameters import load_state
from workloads.prediction.capture import capture_file
from workloads.prediction.model_file import TrainedModel
from workloads.task import as_task

_ADVICE = "export it as FILE.safetensors"


def write_nir(model: TrainedModel, path: Path) -> None:
    """Write the graph. Its metadata have the run, the round, the number of time steps, and the classes as JSON.

    Raises:
        ConfigError: if NIR cannot describe the network, or the package `nir` is missing.
        StorageError: if the file cannot be written.
    """
    task = as_task(registry.load(model.workload).prepare(model.settings, model.seed))
    network = task.build_model()
    shapes: list[tuple[int, ...]] = []
    if type(network).forward is SpikingNetwork.forward:
        with network.layers.register_forward_pre_hook(lambda _, inputs: shapes.append(tuple(inputs[0].shape))):
            task.calibrate(network)  # the only input that every task can make without its data
    if not shapes:
        raise ConfigError(f"NIR cannot describe {model.workload!r}, because the host computes a part of it; {_ADVICE}")
    load_state(network, model.weights)
    steps, _, *sample = shapes[0]
    try:
        graph = to_nir(network, sample)
    except (ImportError, ValueError) as error:
        raise ConfigError(f"NIR: {error}; or {_ADVICE}") from None
    import nir

    classes = task.classes
    graph.metadata |= {"run": model.run, "round": model.round_number, "steps": steps, "classes": json.dumps(classes)}
    write_atomically(path, capture_file(lambda file: nir.write(file, graph), ".nir"))
