"""The options of a run as Python values: named, checked and defaulted as those of `neurofed run`."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any, TypeAlias, TypedDict, Unpack

from neurofed.api.ignored import warn_of_settings
from neurofed.errors import ConfigError, UnknownNameError, nearest
from neurofed.options import spec
from neurofed.options.settings import parse
from neurofed.system.siblings import import_siblings
from neurofed.v1.control_pb2 import RunSpec

StrPath: TypeAlias = str | os.PathLike[str]
Settings: TypeAlias = Mapping[str, object]
"""Values by `KIND.KEY`, as `{"workload.frames": 8, "strategy.lr": 0.1}`."""


class MoreOptions(TypedDict, total=False):
    """The rarer options of a run; `neurofed run --help` explains each."""

    device: str
    """Only of `neurofed.run`."""
    # `make protos` writes the following lines from `neurofed.options.spec.OPTIONS`.
    score_every: int
    initial: str
    privacy: str
    selection: str
    local_steps: int
    equal_weights: bool
    min_workers: int
    updates: int
    buffer: int
    max_staleness: int
    join_timeout_s: float
    allow_other_code: bool
    round_timeout_s: float
    stall_timeout_s: float
    new_examples: int
    every_s: float
    burst: int
    warm_up: int
    max_drop: float
    max_drop_metric: str
    late_layers: int
    replay: int
    new_classes: bool
    trace: bool
    scale_work: bool


def run_spec(
    workload: str = spec.DEFAULT_WORKLOAD,
    *,
    preset: str | None = None,
    workers: int = spec.DEFAULT_WORKERS,
    rounds: int = 0,
    seed: int = 0,
    chip: StrPath | None = None,
    codec: str | None = None,
    strategy: str = spec.STRATEGIES[0],
    settings: Settings | None = None,
    data: str = "",
    **options: Unpack[MoreOptions],
) -> RunSpec:
    """Describe a run for `AggregatorClient.submit`.

    Args:
        workload: what to train.
        preset: named settings of the workload. None is `small`, or with `data` the preset for the workload's usual
            kind of files. This function sees no worker, so recordings of an event camera need `preset="events"`.
        workers: workers to wait for.
        rounds: federated rounds; 0 means as many as the preset says.
        seed: decides data, partition and initial model.
        chip: whose cost is written: a shipped chip, a file by a full path that all workers have, or an empty name for
            the chips that the workers were started with. None is the preset's chip.
        codec: how updates are encoded. None is the preset's codec.
        strategy: the aggregation rule.
        settings: of what was chosen, by `KIND.KEY`, as `{"workload.frames": 8}`.
        data: train on the data of this name that each worker brings; empty means the workload's own.
        options: any other option of `neurofed submit`, such as `selection="utility"`.

    Raises:
        ConfigError: naming the option that is wrong.
    """
    if not isinstance(strategy, str):
        raise ConfigError(
            f"strategy: expected a name, got {type(strategy).__name__}: no object is sent to an aggregator; pass it to "
            "neurofed.federate or neurofed.run, or to define_workload in an installed package"
        )
    if preset is None:
        preset = choose_data_preset(workload, settings) if data else spec.DEFAULT_PRESET
    run = build_spec(
        {
            "workload": workload,
            "preset": preset,
            "workers": workers,
            "rounds": rounds,
            "seed": seed,
            "chip": choose_chip(workload, preset) if chip is None else chip,
            "codec": codec,
            "strategy": strategy,
            "data": data,
            **options,
        },
        settings,
    )
    require_portable_chip(run.chip)
    if run.settings and _import_registry():
        warn_of_settings(run)
    return run


def build_spec(options: Mapping[str, object], settings: Settings | None) -> RunSpec:
    """A run of Python values; what they leave out, or say is None, has its default.

    Raises:
        ConfigError: naming the option that is wrong.
    """
    values: dict[str, Any] = {name: option.default for name, option in spec.OPTIONS.items()}
    for name, value in options.items():
        if name not in values:
            raise UnknownNameError(f"a run has no option {name!r}: {nearest(name, values)}")
        if isinstance(value, list):
            raise ConfigError(f"{name}: expected one value, got {value!r:.60}: neurofed.study trains a run for each")
        if value is not None:
            values[name] = parse(name, type(values[name]), to_python_value(value))
    run = spec.create_spec(values, _format_settings(settings or {}))
    if options.get("codec") is None and (registry := _import_registry()):
        registry.set_default_codecs(run)
    return run


def choose_data_preset(workload: object, settings: Settings | None, folders: Sequence[Path] = ()) -> str:
    """The preset of a run on local data that names none. `folders` are those of the workers on this machine."""
    if not _import_registry():
        return spec.DEFAULT_PRESET
    from workloads.choice import choose_preset, iter_offers

    changed = spec.settings_by_field(_format_settings(settings or {}))["settings"]
    return choose_preset(str(workload), lambda: iter_offers(folders), changed)


def choose_chip(workload: object, preset: object) -> str:
    """The chip of a run that names none."""
    registry = _import_registry()
    return str(registry.find_default_chip(str(workload), str(preset))) if registry else spec.DEFAULT_CHIP


def _import_registry() -> ModuleType | None:
    try:
        import_siblings("neuro_engine", "workloads")
    except ConfigError:  # a program that only submits runs may have its own modules of these names
        return None
    from workloads import registry

    return registry


def require_portable_chip(chip: str) -> None:
    """Check that the workers of another machine can find a chip.

    Raises:
        ConfigError: if it is a file by a relative path.
    """
    if chip.lower().endswith(".toml") and not Path(chip).is_absolute():
        raise ConfigError(
            f"chip: the workers cannot find {chip!r}, because chip files are not sent: give a shipped chip, an "
            "absolute path that all workers have, or '' for each worker's own chip"
        )


def parse_chips(chip: StrPath | Sequence[StrPath]) -> tuple[str, ...]:
    """The chips of a run on this machine: one, or several that its workers take in turn.

    Raises:
        ConfigError: if there is none.
    """
    names: list[Any] = list(chip) if isinstance(chip, list | tuple) else [chip]
    if not names or not all(isinstance(name, str | os.PathLike) and os.fspath(name) for name in names):
        raise ConfigError(f"chip: expected a chip or a list of chips, got {chip!r}")
    return tuple(os.fspath(name) for name in names)


def to_python_value(value: object) -> object:
    """Paths as text, and numbers of numpy and torch as Python's own."""
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    return value.item() if hasattr(value, "item") and not getattr(value, "shape", ()) else value


def _format_settings(settings: Settings) -> dict[str, str]:
    """Settings as they are written in a run.

    Raises:
        ConfigError: if a key is not `KIND.KEY`.
    """
    if not isinstance(settings, Mapping):
        raise ConfigError(f"settings: expected a dict, such as {{'workload.frames': 8}}, got {settings!r}")
    texts = {}
    for name, value in settings.items():
        kind, _, key = str(name).partition(".")
        if kind not in spec.CHOICES or not key:
            raise ConfigError(
                f"settings: invalid key {name!r}: write KIND.KEY, such as 'workload.{key or kind}'; KIND is one of "
                f"{', '.join(spec.CHOICES)}"
            )
        texts[name] = str(value).lower() if isinstance(value, bool) else str(to_python_value(value))
    return texts
