"""What shared code may know about the settings of any workload.

Settings need only `rounds`. Everything else is optional, and only `describe_settings` looks for it by its name.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pathlib import Path

    from workloads.own_data import Layout


@dataclass(frozen=True, slots=True)
class Footprint:
    """The sizes that follow from a workload's settings. Settings return it from a method `estimate_footprint`.

    Attributes:
        parameters: number of weights.
        activations: number of values that the layers compute for one example, over all time steps.
        data_bytes: memory for the data set.
        train_examples: number of training examples of the federation; 0 if only its folders know.
        calibration_examples: number of examples that the aggregator passes through the network at once.
    """

    parameters: int = 0
    activations: int = 0
    data_bytes: int = 0
    train_examples: int = 0
    calibration_examples: int = 0


@dataclass(frozen=True, slots=True)
class WorkloadTraits:
    """The attributes of settings that have a meaning outside their workload. The defaults stand for missing ones."""

    data: str = ""
    """The source of the examples. `folder` is a folder that all workers see, and `own` their private data."""
    folder: str = ""
    classes: str | None = None
    """Names of the classes, which a run can take from the workers' folders. None if there is no such setting."""
    takes: Layout | None = None
    """The kind of data that workers may bring. None if they cannot bring any."""
    backbone: str = ""
    """The source of a pretrained, frozen backbone."""
    frozen_files: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    """The `workloads.pretrained.frozen.FrozenFile` of each setting that names a file."""
    optimizer: str = ""
    lr: float | None = None
    batch_size: int = 0
    micro_batch: int = 0
    balance_classes: bool = False
    class_sizes: str | None = None
    """None if there is no such setting."""
    label_smoothing: float = 0.0
    privacy_obstacle: str = "covers only the frozen backbones of image-classification: use its --preset pretrained"
    """Why `--privacy dp-examples` cannot train with these settings, as the rest of a sentence; empty if it can."""
    has_trained_start: bool = False
    """Whether the task's `calibrate` loads a whole, trained network. A run keeps that unless training is better."""
    starts_with_sums: bool = False
    """Whether round 0 has sums. It serves only to warn of their lack before the task exists."""
    needs_training: bool = True
    """Whether training can improve the model of those sums, as in the task's `SumsMethod`."""
    enlarges_images: bool = False
    """Whether the model's answer is an image, which a camera cannot use."""
    partition: str = ""
    min_partition_size: int | None = None
    """None if there is no such setting."""
    is_users_module: bool = False
    """Whether `define_workload` has made the settings."""
    has_own_optimizer: bool = False
    """Whether a user's function makes the optimizer, so that `lr` is not its learning rate."""
    has_own_round: bool = False
    """Whether a user's function owns a client's round, and may keep a state."""
    has_local_layers: bool = False
    """Whether a model is whole only on its workers. They score it in place of the aggregator."""
    own_strategy: bool = False
    """Whether the workload's `strategy` replaces the default one."""
    last_sums: bool | None = None
    """Whether a run ends with optional sums. None if there is no such setting."""
    clients: int = 0
    """Number of clients of a simulation, unless the user chooses one."""
    per_round: int = 0
    """Number of those clients in a round."""
    unused_settings: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The settings that others leave without effect, each with the condition, such as `without workload.x=y`."""
    unread_settings: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The settings that the chosen model never reads, each with that model, such as `on the U-Net student`."""
    estimate_footprint: Callable[[], Footprint] | None = None
    advise_on_files: Callable[[Sequence[Path]], str] | None = None
    """Says what would suit these files better than the settings; empty if nothing is known."""


def describe_settings(settings: object) -> WorkloadTraits:
    """Read the traits from the fields, properties and methods of a workload's settings."""
    names = (field.name for field in dataclasses.fields(WorkloadTraits))
    return WorkloadTraits(**{name: getattr(settings, name) for name in names if hasattr(settings, name)})
