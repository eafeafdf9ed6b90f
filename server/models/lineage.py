"""What later runs must know of a model besides its weights. Checkpoints have it. Its classes and code can change."""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Final

from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.options.compatibility import adds_noise
from neurofed.transport.record_names import BEGUN, BODY_FROM, CLASS_DIGEST, CODE_DIGEST, FROZEN_FILE
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import Snapshot
from server.own_data import CLASSES_SETTING
from server.privacy import resolve_protection
from server.privacy.central import DPSettings
from server.rounds.checkpoint import LINEAGE_KEY, MODEL_ROUND_KEY, UNFINISHED_KEY, Checkpoint
from server.rounds.rule_memory import ROUNDS_KEY
from workloads import registry
from workloads.own_data import format_class_names
from workloads.pretrained import frozen
from workloads.trained_code import TrainedCode, find_trained_code

_LATER_FIELDS: Final = ("summed", "hands_over", "code_digest", "class_digest")
UNKNOWN_DATA: Final = "*"
"""In `PrivacySpent`: the model has learned from data of which there is no record."""
PrivacySpent = Mapping[str, float | None]
"""By `get_data_key`: the sum of rounds / noise^2 over the runs that trained a model. None if one had no noise."""


@dataclass(frozen=True, slots=True)
class Lineage:
    """The origin of a run's models.

    Attributes:
        classes: the names of the model's outputs. Empty if it is no classifier, or they were not recorded.
        random_head: whether the initial model is trained, but its last layer is not.
        inherited_privacy: what the runs before this one have spent.
        noise: this run's noise multiplier; 0 without differential privacy.
        summed: whether a round of sums has set this run's initial model.
        hands_over: whether a run of version 0.4 compares its models with that one. Later runs store a plan.
        code_digest: identifies the code of the user's package that has trained the model, see `workloads.trained_code`.
        class_digest: of the class names in the sites' Datasets, see `server.training.class_agreement`. Empty if they
            name none, and None if no site has been asked.
    """

    classes: tuple[str, ...] = ()
    random_head: bool = False
    inherited_privacy: PrivacySpent = field(default_factory=dict)
    noise: float = 0.0
    summed: bool = False
    hands_over: bool = False
    code_digest: str = ""
    class_digest: str | None = None

    @classmethod
    def read(cls, run: RunSpec, checkpoint: Checkpoint) -> Lineage:
        """The lineage in a checkpoint. Checkpoints of 0.2.0 and earlier have none, so it comes from the run."""
        if stored := checkpoint.state.get(LINEAGE_KEY):
            origin = tuple(stored["classes"]), stored["random_head"], stored["inherited_privacy"]
            later = {name: stored[name] for name in _LATER_FIELDS if name in stored}
            return cls(*origin, stored["noise"], **later)
        noise = 0.0
        with contextlib.suppress(ConfigError):  # without the extra `privacy`, the noise is not known
            protection = resolve_protection(run, run.rounds)
            noise = protection.noise if isinstance(protection, DPSettings) else 0.0
        return cls(inherited_privacy={UNKNOWN_DATA: None} if run.initial else {}, noise=noise)

    @property
    def state(self) -> dict[str, Any]:
        """The entry of a checkpoint's state."""
        return {LINEAGE_KEY: asdict(self)}

    @staticmethod
    def is_untrained(checkpoint: Checkpoint) -> bool:
        """Whether the model of a checkpoint still has its random last layer."""
        return not checkpoint.model_round and bool(checkpoint.state.get(LINEAGE_KEY, {}).get("random_head"))

    def inherited_cost(self, run: RunSpec) -> float:
        """What the runs before have spent on this run's data. Errors are those of `count_inherited_cost`."""
        return count_inherited_cost(run, self.inherited_privacy)

    def describe_privacy(self, run: RunSpec) -> list[str]:
        """Notes on what the epsilon of a run covers."""
        note = "epsilon includes what the initial model has spent on the same data"
        return [note] if self.inherited_cost(run) else []

    def privacy_spent(self, run: RunSpec, checkpoint: Checkpoint) -> PrivacySpent:
        """What this run has spent until a checkpoint, with the runs before it."""
        before = self.inherited_privacy.get(get_data_key(run), 0.0)
        if not checkpoint.round_number and not self.summed:
            return self.inherited_privacy
        spent = (
            before + int(checkpoint.memory[ROUNDS_KEY]) / self.noise**2 if before is not None and self.noise else None
        )
        return {**self.inherited_privacy, get_data_key(run): spent}

    def set_classes(self, run: RunSpec) -> RunSpec:
        """The run with the classes of this model. A run with `new_classes` has models with fewer and with more."""
        if not (run.new_classes and self.classes):
            return run
        changed = RunSpec()
        changed.CopyFrom(run)
        changed.settings[CLASSES_SETTING] = format_class_names(self.classes)
        return changed

    @staticmethod
    def select_state(run_state: Mapping[str, Any], chosen: Checkpoint) -> dict[str, Any]:
        """The state of a run's newest checkpoint, for a checkpoint with the model of `chosen` in place of its own."""
        lineage = {LINEAGE_KEY: chosen.state[LINEAGE_KEY]} if LINEAGE_KEY in chosen.state else {}
        mark = {UNFINISHED_KEY: not chosen.is_finished} if UNFINISHED_KEY in run_state else {}
        return {**run_state, **lineage, **mark, MODEL_ROUND_KEY: chosen.model_round}

    def task_config(self, run: RunSpec, begun_unix_s: float) -> dict[str, Any]:
        """The configuration that each task of the run carries."""
        run = copy.copy(self.set_classes(run))
        settings = registry.read_settings(run)
        registry.store_settings(run, settings)  # as they are now, with the classes and the digests of frozen files
        files = {FROZEN_FILE + name: sha for name, sha in frozen.list_digests(settings).items()}
        config = {**spec.to_task_config(run), **files, BEGUN: begun_unix_s}
        if self.code_digest:
            config[CODE_DIGEST] = self.code_digest
        if self.class_digest:
            config[CLASS_DIGEST] = self.class_digest
        if self.random_head:  # workers predict with the model of round 0 only if the run has `initial`
            config[BODY_FROM] = config["initial"]
            config["initial"] = ""
        return config


def find_model_code(run: Snapshot, checkpoint: Checkpoint) -> TrainedCode:
    """The code that trained the model of a checkpoint. A run of version 0.9 has recorded only that of its submission.

    Raises:
        ConfigError: as `find_trained_code`.
    """
    return find_trained_code(run.spec.workload, checkpoint.code_digest or run.code.sha256)


def count_inherited_cost(run: RunSpec, spent: PrivacySpent) -> float:
    """What a run's initial model has spent on the run's data; 0 for a run without differential privacy.

    Raises:
        ConfigError: if the run would report an epsilon, although none holds for its initial model.
    """
    if not adds_noise(run):
        return 0.0
    cost = spent.get(get_data_key(run), 0.0)
    if cost is None or UNKNOWN_DATA in spent:
        reason = "has learned these data without this noise" if cost is None else "has no full record of its training"
        raise ConfigError(
            f"--privacy {run.privacy}: no epsilon holds, because the model {run.initial!r} of --initial {reason}: "
            "start without --initial, or from a model that has learned only other data"
        )
    return cost


def get_data_key(run: RunSpec) -> str:
    """The name under which a run spends privacy: that of its private data, or of its workload's own data."""
    return run.data or f"workload/{run.workload}"
