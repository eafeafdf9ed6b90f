"""Completes a run's model with the layers of `local=` that one of its clients has trained."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from neuro_engine.layer_names import OWN_PREFIX
from neurofed.errors import CheckpointError, ConfigError
from neurofed.storage import state_file
from neurofed.storage.run_folder import STATE_FOLDER

if TYPE_CHECKING:
    from server.stored_run import StoredRun
    from workloads.prediction.model_file import TrainedModel


def read_local_names(folder: Path) -> list[str]:
    """The module's names of the tensors that the clients of a run on one machine keep. It needs no workload."""
    from worker.handlers.trainers import PERSONAL

    file = next((folder / STATE_FOLDER).glob(f"*/*/{PERSONAL}-*/round-*"), None)
    return [name.removeprefix(OWN_PREFIX) for name in state_file.read(file)[0]] if file else []


def add_local_layers(model: TrainedModel, stored: StoredRun, client: int) -> TrainedModel:
    """The model as this client has it. Only a run on one machine has its clients' states in its folder.

    Raises:
        ConfigError: if the run has no local layers, or no such client.
        CheckpointError: if the client's layers of this model are not stored here.
    """
    from worker.handlers.trainers import PERSONAL
    from worker.state import StateStore

    run = stored.beginning
    if not model.lacks_local_layers:
        raise ConfigError(f"client: all clients of the run {run.run_id!r} have the same model: remove the argument")
    if type(client) is not int or not 0 <= client < run.spec.workers:
        raise ConfigError(f"client: expected a number from 0 to {run.spec.workers - 1}, got {client!r}")
    newest, worker = stored.load_checkpoint(), f"worker-{client}"
    if model.round_number != newest.round_number:
        raise CheckpointError(
            f"the clients keep only their newest local layers, of round {newest.round_number}, but the model is of "
            f"round {model.round_number}: choose the newest model"
        )
    last_update = newest.state.get("state-rounds", {}).get(worker, 0)
    file = StateStore(stored.folder / STATE_FOLDER / worker).find_file(run.run_id, PERSONAL, last_update)
    if file is None:
        raise CheckpointError(
            f"{stored.folder} has no local layers of client {client}, which has never trained or is on another "
            "machine: choose another client, or let that worker predict with --serve"
        )
    layers, _ = state_file.read(file)
    return replace(model, weights={**model.weights, **layers}, lacks_local_layers=False)
