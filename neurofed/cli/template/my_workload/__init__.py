"""The workload `my-workload`: its settings, and the object of the entry point. This module does not import torch."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Literal

from workloads.base import Workload
from workloads.own_data import Layout
from workloads.plugin import Plugin
from workloads.settings import ClassificationSettings, Count, NonNegative


@dataclass(frozen=True, kw_only=True)
class Settings(ClassificationSettings):
    """Settings for `--set workload.KEY=VALUE`, besides those of the base class. The defaults are the preset `small`."""

    takes: ClassVar[Layout] = Layout(("images",))
    """Private data for `--data`: a folder of images, with a subfolder for each class."""

    rounds: Count = 8
    batch_size: Count = 32
    lr: NonNegative = 5e-3
    data: Literal["digits", "own"] = "digits"
    """Handwritten digits, or each worker's private images. `--data` sets `own`."""
    classes: str = ""
    """Names of the classes, separated by commas. With `--data`, the aggregator sets them."""
    steps: Count = 4
    """Time steps for each image."""
    hidden: Count = 64
    """Number of spiking neurons in the hidden layer."""


WORKLOAD: Workload[Settings] = Plugin(
    "my-workload",
    "images by class: each worker's own folder (--data), or handwritten digits",
    {"small": Settings(), "tiny": Settings(rounds=2, hidden=16)},
    "my_workload.task:Classifier",
)
"""The object of the entry point. `small` is the default preset."""
