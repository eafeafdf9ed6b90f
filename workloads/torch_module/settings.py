"""The settings of a module's workload: those of training, and the arguments of the function that makes the module."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, fields, make_dataclass
from typing import Annotated, ClassVar, Literal, get_origin

from workloads.class_sizes import parse_class_sizes
from workloads.own_data import format_class_names
from workloads.settings import ClassificationSettings, Count, PlainText, Range, require
from workloads.torch_module.definition import ModuleDefinition

CLASSES = "classes"
"""The argument of a model's function that gets the number of classes."""

_OPTIMIZER_SETTINGS = ("optimizer", "lr", "momentum", "weight_decay")


@dataclass(frozen=True, kw_only=True)
class ModuleSettings(ClassificationSettings):
    """The settings of every workload of a module."""

    is_users_module: ClassVar[bool] = True
    has_own_optimizer: ClassVar[bool] = False
    has_own_round: ClassVar[bool] = False
    has_local_layers: ClassVar[bool] = False

    batch_size: Count = 32
    augment: bool = False
    steps: Annotated[int, Range(0, 100_000)] = 0
    """Number of time steps for which each example is repeated. With 0, the examples or the module have the time."""
    data: Literal["datasets", "own"] = "datasets"
    """The workload's Datasets, or each worker's private files. `--data` sets `own`."""
    classes: str = ""
    """Names of the classes, separated by commas, or a JSON list. With `--data`, the aggregator sets them."""
    last_sums: bool = False
    """Whether the last linear layer is refitted from feature statistics after training. It helps if clients have
    different classes."""
    own_forward: bool = False
    """Whether the module trains with its own forward method, although it could be converted to the faster kernels."""
    force_conversion: bool = True
    """Whether a module is converted although its calls count or draw random numbers, which is then lost. The preset
    has False. The default describes the stored models of versions up to 0.10."""

    def __post_init__(self) -> None:
        super().__post_init__()
        require(not self.augment, "setting 'augment': give the Dataset a transform instead")


def is_module(model: object) -> bool:
    """Whether a model is a torch module, not a function or a class that makes one."""
    return hasattr(type(model), "state_dict")


def format_setting(name: str, value: object) -> str:
    """A Python value as the text of a setting. A list, as for `classes` or `lr_drops`, has commas."""
    if name == CLASSES and type(value) is int:
        value = list(range(value))
    if name == CLASSES and isinstance(value, list | tuple):
        return format_class_names([str(one) for one in value])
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


def create_settings_class(
    model: Callable[..., object], traits: Mapping[str, object], *, has_strategy: bool = False
) -> type[ModuleSettings]:
    """The settings for a model. `traits` are attributes of its class, see `workloads.traits`."""
    defaults = list_model_settings(model)
    added = [(name, _find_type(model, name, default), field(default=default)) for name, default in defaults.items()]
    if has_strategy:
        added.append(("own_strategy", bool, field(default=True)))
    return make_dataclass("Settings", added, bases=(ModuleSettings,), namespace=dict(traits), frozen=True, kw_only=True)


def _find_type(model: Callable[..., object], name: str, default: object) -> object:
    """The type of a setting. A text keeps an annotation that tells workers that it is no path."""
    with suppress(NameError):  # an annotation may name what only a type checker imports
        hint = inspect.signature(model, eval_str=True).parameters[name].annotation if type(default) is str else None
        if hint == PlainText or get_origin(hint) is Literal:
            return hint
    return type(default)


def check_settings(workload: ModuleDefinition, settings: ModuleSettings) -> None:
    """Refuse the settings that the user's objects would leave without effect, with a `ConfigError`."""
    require(
        not settings.balance_classes or not (workload.loss or workload.own_loop),
        "setting 'balance_classes' adjusts the default loss: remove it, or loss=, step= and train=",
    )
    require(
        not parse_class_sizes(settings.class_sizes) or not (workload.loss or workload.own_loop),
        "setting 'class_sizes' adjusts the default loss: remove it, or loss=, step= and train=",
    )
    require(
        settings.partition == "iid" or not workload.data.clients,
        f"setting 'partition': {settings.partition!r} divides one Dataset, but each client has its own; remove it",
    )
    if workload.optimizer:
        for name in _OPTIMIZER_SETTINGS:
            require(
                getattr(settings, name) == getattr(ModuleSettings, name),
                f"setting {name!r} has no effect, because a function makes the optimizer: set it in that function",
            )
    if loop := workload.own_loop:
        require(not settings.measure_norms, f"setting 'measure_norms': only {loop}= can call the module: remove it")
        require(not settings.micro_batch, f"setting 'micro_batch': {loop}= gets whole batches: divide them there")
        require(
            "fp16" not in settings.precision,
            f"setting 'precision': {settings.precision} needs a loss scale, which {loop}= does not have: remove it",
        )
