"""The stored models of a request for scores, and the tasks that bring them to the sites."""

from __future__ import annotations

import copy
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from flwr.app import ArrayRecord, ConfigRecord, RecordDict

from neurofed import flower
from neurofed.errors import ConfigError
from neurofed.options.model_choice import ModelChoice, split_model_choice
from neurofed.options.own_data import require_data_name
from neurofed.transport.record_names import ARRAYS, AT_SITES, COMPARED, CONFIG, PURPOSE, STATE_ROUND, STORED_MODEL
from neurofed.transport.site_records import MAX_MODELS, ORIGINS, TIMEOUT, ModelOrigin, format_origins
from neurofed.v1.monitor_pb2 import Snapshot
from server.aggregation.tree import TREE
from server.models.hand_out import describe_model
from server.models.lineage import Lineage
from server.own_data import CLASSES_SETTING
from server.rounds.checkpoint import Checkpoint
from server.stored_run import StoredRun
from workloads import registry
from workloads.own_data import format_class_names, parse_class_names
from workloads.traits import describe_settings


@dataclass(frozen=True, slots=True)
class StoredModel:
    """A model that can be sent to the sites.

    Attributes:
        run: the beginning of its run.
        checkpoint: has the model.
        arrays: its tensors.
        config: describes it to a worker.
        classes: the names of its outputs; empty if they are not known.
    """

    run: Snapshot
    checkpoint: Checkpoint
    arrays: ArrayRecord
    config: dict[str, Any]
    classes: tuple[str, ...]

    @property
    def name(self) -> str:
        """`RUN@ROUND`."""
        return f"{self.run.run_id}@{self.checkpoint.model_round}"

    @property
    def workers(self) -> set[str]:
        """The workers whose local data have trained it."""
        state = self.checkpoint.state
        return {*state.get("parts", ()), *state.get("state-rounds", ())} if self.run.spec.data else set()

    def describe_origin(self, worker: str) -> ModelOrigin:
        """What a worker is told about the model's training. A relay passes it on to all its workers."""
        spec = self.run.spec
        took_part = None if spec.data and spec.strategy == TREE.name else worker in self.workers
        return ModelOrigin(self.run.run_id, self.run.started_unix_s, split_model_choice(spec.initial)[0], took_part)


def load_models(chosen: Sequence[tuple[Path, ModelChoice]], data: str) -> tuple[list[StoredModel], str]:
    """The models in some runs' folders, and the name of the data. By default it is that of the first run.

    Raises:
        ConfigError: if a model cannot be scored on local data.
        CheckpointError: if one is not stored.
    """
    if not 1 <= len(chosen) <= MAX_MODELS:
        raise ConfigError(f"--run: expected 1 to {MAX_MODELS} models, got {len(chosen)}")
    runs = [StoredRun(folder) for folder, _ in chosen]
    data = data or runs[0].beginning.spec.data
    if not data:
        raise ConfigError(f"the run {runs[0].folder.name!r} has not trained on local data: name them with --data")
    require_data_name(data)
    return [_load_model(run, choice, data) for run, (_, choice) in zip(runs, chosen, strict=True)], data


def create_task(models: Sequence[StoredModel], index: int, worker: str, timeout_s: float) -> RecordDict:
    """The records with which a worker scores one of the models, on examples that none of them has seen."""
    model = models[index]
    round_number = model.checkpoint.round_number
    config = {
        **model.config,
        PURPOSE: AT_SITES,
        STORED_MODEL: True,
        COMPARED: str(index),
        ORIGINS: format_origins([one.describe_origin(worker) for one in models]),
        TIMEOUT: timeout_s,
        STATE_ROUND: model.checkpoint.state.get("state-rounds", {}).get(worker, round_number),
        "partition-id": 0,
        "num-partitions": 1,
    }
    return RecordDict({ARRAYS: model.arrays, CONFIG: ConfigRecord(config)})


def _load_model(stored: StoredRun, choice: ModelChoice, data: str) -> StoredModel:
    run, checkpoint = stored.beginning, stored.load_checkpoint(choice)
    settings = stored.read_settings(checkpoint)
    if registry.find_layout(settings) is None:
        raise ConfigError(
            f"the model of run {run.run_id!r} cannot be scored at the sites, because the preset {run.spec.preset!r} "
            f"of {run.spec.workload!r} reads no local data"
        )
    traits = describe_settings(settings)
    classes = Lineage.read(run.spec, checkpoint).classes or tuple(parse_class_names(traits.classes or ""))
    on_data = copy.copy(run)
    on_data.spec.data = data
    if not run.spec.data:  # it keeps the classes that it has learned from the workload's own data
        on_data.spec.settings.update({"folder": ""} if traits.folder else {})
        on_data.spec.settings.update({"data": registry.OWN} if "data" in run.spec.settings else {})
        if classes and traits.classes == "":
            on_data.spec.settings[CLASSES_SETTING] = format_class_names(classes)
    return StoredModel(
        run, checkpoint, flower.to_record(checkpoint.model), describe_model(on_data, checkpoint), classes
    )
