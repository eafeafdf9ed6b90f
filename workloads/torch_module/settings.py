"""The settings of a module's workload: those of training, and the arguments of the function that makes the module."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass, field, fields, make_dataclass
from typing import Annotated, Literal

from workloads.own_data import Layout
from workloads.settings import ClassificationSettings, Count, Range, require

CLASSES = "classes"
"""The argument of a model's function that gets the number of classes."""


@dataclass(frozen=True, kw_only=True)
class ModuleSettings(ClassificationSettings):
    """The settings of every workload of a module."""

    batch_size: Count = 32
    augment: bool = False
    steps: Annotated[int, Range(0, 100_000)] = 0
    """Number of time steps for which each example is repeated. With 0, the examples or the module have the time."""
    data: Literal["datasets", "own"] = "datasets"
    """The workload's Datasets, or each worker's private files. `--data` sets `own`."""
    classes: str = ""
    """Names of the classes, separated by commas. With `--data`, the aggregator sets them."""

    def __post_init__(self) -> None:
        super().__post_init__()
        require(not self.augment, "setting 'augment': give the Dataset a transform instead")


def is_module(model: object) -> bool:
    """Whether a model is a torch module, not a function or a class that makes one."""
    return hasattr(type(model), "state_dict")


def format_setting(value: object) -> str:
    """A Python value as the text of a setting. A list, as for `classes` or `lr_drops`, has commas."""
    return ",".join(map(str, value)) if isinstance(value, list | tuple) else str(value)


def list_model_settings(model: Callable[..., object]) -> dict[str, bool | int | float | str]:
    """The arguments of a model's function that are settings, with their defaults."""
    taken = {entry.name for entry in fields(ModuleSettings)}
    arguments = {} if is_module(model) else inspect.signature(model).parameters
    return {
        name: argument.default
        for name, argument in arguments.items()
        if name not in taken and type(argument.default) in (bool, int, float, str)
    }


def create_settings_class(model: Callable[..., object], takes: Layout | None) -> type[ModuleSettings]:
    """The settings for a model. `takes` is the kind of private data that its workload reads."""
    added = [(name, type(default), field(default=default)) for name, default in list_model_settings(model).items()]
    return make_dataclass(
        "Settings", added, bases=(ModuleSettings,), namespace={"takes": takes}, frozen=True, kw_only=True
    )
