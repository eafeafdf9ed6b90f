"""Loads the models in a run's folder. Prediction, export, `--initial` and the hand-out to the boards all come here."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

from neurofed import metrics
from neurofed.compat.modules import keep_stored_forward
from neurofed.errors import CheckpointError, UnknownNameError
from neurofed.events.log import fold_beginning, read_evaluation, read_events
from neurofed.options.compatibility import adds_noise, protects_examples
from neurofed.options.model_choice import BEST, ModelChoice
from neurofed.options.plan import read_plan
from neurofed.privacy.guarantee import describe_guarantee
from neurofed.storage import frozen_store
from neurofed.storage.run_folder import CHECKPOINTS_FOLDER, EVENTS_FILE, MODULE_FILE
from neurofed.v1.monitor_pb2 import RoundAggregated, Snapshot
from server.models.lineage import Lineage, find_model_code
from server.models.versions import load_version, read_best_round
from server.rounds.checkpoint import Checkpoint, CheckpointStore
from workloads import registry
from workloads.own_data import format_class_names
from workloads.trained_code import TrainedCode, find_trained_code
from workloads.traits import describe_settings

if TYPE_CHECKING:
    from workloads.prediction.model_file import TrainedModel


_WAIT_ADVICE = "wait until the run has finished a round, or resume it if it has stopped"


class StoredRun:
    """The models of a run, which may still be training. From now on, tasks in this process find its frozen files.

    A `choice` is a stored round, or `best`. None is the current model, which is the newest finished one unless the
    run was rolled back.
    """

    def __init__(self, folder: Path) -> None:
        self.folder, self._events = folder, folder / EVENTS_FILE
        frozen_store.search_in(folder)

    @cached_property
    def beginning(self) -> Snapshot:
        """The run's options and its first workers; empty if the folder has no event log."""
        snapshot = fold_beginning(self._events) if self._events.exists() else Snapshot()
        keep_stored_forward(snapshot.spec, CheckpointStore(self.folder / CHECKPOINTS_FOLDER).read_tensor_names())
        return snapshot

    def find_checkpoint(self, choice: ModelChoice = None) -> Checkpoint | None:
        """The newest checkpoint, with the chosen model in it. None if the run has no checkpoint yet.

        Raises:
            CheckpointError: if this model is not stored, or all checkpoints are damaged.
        """
        return load_version(self.folder, choice)

    def load_checkpoint(self, choice: ModelChoice = None) -> Checkpoint:
        """As `find_checkpoint`, but it also raises `CheckpointError` if there is no trained model yet."""
        checkpoint = self.find_checkpoint(choice)
        if checkpoint is None:
            raise CheckpointError(f"{self.folder} has no checkpoint yet: {_WAIT_ADVICE}")
        if Lineage.is_untrained(checkpoint):
            raise CheckpointError(f"the last layer of the model in {self.folder} is untrained: {_WAIT_ADVICE}")
        if choice is None and not checkpoint.is_finished:
            raise CheckpointError(
                f"{self.folder} has no finished model, because its final head refit is missing: wait for the end of "
                "the run, or resume it; to use the model without the refit, name it as "
                f"{self.folder.name}@{checkpoint.model_round}"
            )
        return checkpoint

    def read_settings(self, checkpoint: Checkpoint | None = None) -> Any:
        """The settings of the workload that build the model of a checkpoint, whose classes may not be the run's first.

        Raises:
            ConfigError: if the workload is not installed here.
        """
        run = self.beginning.spec
        with self.find_code(checkpoint).provide():
            return registry.read_settings(Lineage.read(run, checkpoint).set_classes(run) if checkpoint else run)

    def find_code(self, checkpoint: Checkpoint | None = None) -> TrainedCode:
        """The code that trained the model of a checkpoint, or else the installed one.

        Raises:
            ConfigError: if the workload is not installed here.
        """
        run = self.beginning
        try:
            return find_model_code(run, checkpoint) if checkpoint else find_trained_code(run.spec.workload, "")
        except UnknownNameError:
            if not (self.folder / MODULE_FILE).is_file():
                raise
            raise UnknownNameError(self._explain_script()) from None

    def _explain_script(self) -> str:
        name = self.beginning.spec.workload
        named = "" if name == registry.SCRIPT_WORKLOAD else f", name={name!r}"
        return (
            f"the run {self.folder.name!r} has trained the module of a Python script, and stores only its weights. "
            "Give it the module and the data again, in Python:\n"
            f"  workload = neurofed.define_workload(module, clients, test{named})\n"
            f"  run = neurofed.open_run({str(self.folder)!r}, workload=workload)\n"
            "  run.export('model.onnx')  # or 'model.nir', run.model(), neurofed.predict(files, run=run)\n"
            "For the weights alone, use run.load_into(module)"
        )

    def load_model(self, choice: ModelChoice = None) -> TrainedModel:
        """A model with all that is needed to use it. Errors are those of `load_checkpoint` and `read_settings`."""
        from workloads.prediction.model_file import TrainedModel  # it imports torch

        run, checkpoint = self.beginning.spec, self.load_checkpoint(choice)
        went_back = checkpoint.model_round != checkpoint.round_number
        plan = read_plan(self.beginning)
        is_compared = choice is None and plan.choice == "compared" and not plan.skips_rounds
        selected = (
            choice == BEST
            or is_compared
            or (went_back and checkpoint.model_round == read_best_round(self.folder, checkpoint.round_number))
        )
        # Epsilon does not cover the workers' exact scores. Under `dp-examples` they send none
        hides_scores = run.data and adds_noise(run) and not protects_examples(run) and plan.choice_data == "reported"
        settings = self.read_settings(checkpoint)
        return TrainedModel(
            run.workload,
            _detach_from_folder(settings, Lineage.read(run, checkpoint).classes),
            run.preset,
            run.seed,
            run.chip or next((worker.chip for worker in self.beginning.workers if worker.chip), ""),
            checkpoint.model,
            self.beginning.run_id,
            checkpoint.model_round,
            scores={} if hides_scores else self._read_scores(checkpoint.model_round),
            privacy_spent=Lineage.read(run, checkpoint).privacy_spent(run, checkpoint),
            selected=selected,
            guarantee=describe_guarantee(run, groups=checkpoint.state.get(metrics.GROUPS)),
            code_digest=self.find_code(checkpoint).digest,
            class_digest=Lineage.read(run, checkpoint).class_digest or "",
            lacks_local_layers=describe_settings(settings).has_local_layers,
            analog_inputs=self._read_analog_inputs() if describe_settings(settings).is_users_module else {},
        )

    def _read_analog_inputs(self) -> dict[str, bool]:
        """For each layer in the step that the first round has described, whether a worker gave it analog values."""
        rounds = (event.round_aggregated for event in read_events(self._events) if event.HasField("round_aggregated"))
        step = metrics.parts(next(rounds, RoundAggregated()).train_metrics, metrics.STEP)
        layers = (name.removesuffix("/place") for name in sorted(step) if name.endswith("/place"))
        return {layer: bool(step.get(f"{layer}/values")) for layer in layers}

    def _read_scores(self, round_number: int) -> dict[str, float]:
        """The finite scores of a round's model. One that is not scored yet has the clips of the round before."""
        scores: Mapping[str, float] = read_evaluation(self._events, round_number).metrics
        if not scores and round_number:
            earlier = read_evaluation(self._events, round_number - 1).metrics
            scores = {name: score for name, score in earlier.items() if name == metrics.CLIP_S}
        return {name: score for name, score in sorted(scores.items()) if math.isfinite(score)}


def _detach_from_folder(settings: Any, classes: Sequence[str]) -> Any:
    """A model keeps the classes that it has learned, also if its training folder has changed or is gone."""
    traits = describe_settings(settings)
    if not (classes and traits.data == "folder" and traits.takes and traits.classes is not None):
        return settings
    return dataclasses.replace(settings, data=registry.OWN, folder="", classes=format_class_names(classes))
