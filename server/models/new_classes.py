"""Extends the model of a standing run by the classes that the run has added (`--new-classes`).

New classes come after the old ones, so labels in replay memories and confusion matrices stay valid. The extended
checkpoint is not stored: it follows from the stored one and the run's settings, so a resumed run has the same bits.

Classes that `workload.classes` left out at the start stay out, and so do other spellings of a known class. Rounds from
before a new class cannot be the best round. Nothing is marked as unknown until the next round of sums.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from neurofed.errors import ConfigError
from neurofed.v1.control_pb2 import RunSpec
from server.aggregation.base import Model
from server.models.initial import InitialModel, transfer_weights
from server.models.lineage import Lineage
from server.rounds.checkpoint import Checkpoint
from server.rounds.downloads import SENT_PREFIX
from workloads import registry
from workloads.task import AnyTask, as_task
from workloads.training.parameters import state_arrays

if TYPE_CHECKING:
    from neuro_engine.network import SpikingNetwork

_TRIAL_CLASS = "a class that will appear"


def extend_checkpoint(run: RunSpec, saved: Checkpoint, task: AnyTask, network: SpikingNetwork) -> Checkpoint:
    """A checkpoint with the classes of `task`, whose new network is `network`.

    The rule forgets its memory of the tensors that grow. The workers get the whole model next.

    Raises:
        ConfigError: if the model cannot take more classes.
    """
    lineage = Lineage.read(run, saved)
    model = _extend_model(saved.model, lineage.classes, task, network)
    sizes = {name: array.size for name, array in model.items()}
    memory = {
        name: array
        for name, array in saved.memory.items()
        if not name.startswith(SENT_PREFIX) and sizes.get(name.rpartition("/")[2], array.size) == array.size
    }
    # Learning a class takes larger updates than the settled model had, and these must not end in quarantine
    distances = {"typical": 0.0, "inherited": max(saved.state.get(key, 0.0) for key in ("typical", "inherited"))}
    state = {**saved.state, **distances, "wire": {}, **replace(lineage, classes=task.classes).state}
    return Checkpoint(saved.round_number, model, state, memory)


def require_extensible(run: RunSpec, model: Model, classes: tuple[str, ...]) -> None:
    """Try one more class at the start of a run, so that the run does not find out after months that it cannot.

    Raises:
        ConfigError: if the model cannot take more classes.
    """
    larger = Lineage((*classes, _TRIAL_CLASS)).set_classes(run)
    try:
        task = as_task(registry.load(run.workload).prepare(registry.read_settings(larger), run.seed))
        network = task.build_model()
        extended = _extend_model(model, classes, task, network)
        if any(extended[name].shape != model[name].shape for name in task.personal(network)):
            raise ConfigError("its last layer is personal, and stays on the workers")
    except ConfigError as error:
        reason = str(error).removeprefix("--initial: ")
        raise ConfigError(f"--new-classes: this model cannot take another class, so leave it out: {reason}") from None


def _extend_model(model: Model, classes: tuple[str, ...], task: AnyTask, network: SpikingNetwork) -> Model:
    trained = InitialModel("this run", task.upgrade_weights(model), classes, {})
    extended = transfer_weights(state_arrays(network), task.classes, task.head_names(network), trained)
    if extended.random_head:
        raise ConfigError("its last layer has no row for each class")
    return extended.model
