"""The description of a run: `RunSpec`, its defaults and limits, and its form as a Flower run configuration."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, cast

from neurofed.errors import ConfigError, UnknownNameError, nearest
from neurofed.own_data import require_data_name
from neurofed.plugins import installed
from neurofed.standing import is_standing
from neurofed.v1.control_pb2 import RunSpec

_CONTINUAL_COUNTS = ("late_layers", "replay", "warm_up", "burst")
DEFAULT_WORKLOAD = "video-classification"
DEFAULT_PRESET = "small"
DEFAULT_CHIP = "core20_28nm"
DEFAULT_WORKERS = 5
DEFAULT_PORT = 9050
DEFAULT_JOIN_TIMEOUT_S = 120.0
DEFAULT_ROUND_TIMEOUT_S = 600.0
DEFAULT_STALL_TIMEOUT_S = 300.0
DEFAULT_MAX_STALENESS = 20
CODECS = ("dense", "fp16", "int8", "top-k", "low-rank")
STRATEGIES = (
    "fedavg", "fedprox", "fedavgm", "fedadam", "fedyogi", "fedadagrad", "scaffold", "norm-clipping",
    "centred-clipping", "geometric-median", "median", "trimmed-mean", "krum", "multi-krum", "bulyan", "tree",
)  # fmt: skip
STRATEGY_GROUP = "neurofed.strategies"
"""Entry-point group of aggregation rules from other packages."""
SELECTIONS = ("all", "uniform", "data-size", "energy", "utility")
_BY_COST = ("energy", "utility")
"""Selections that need the modelled cost of the chip."""
PRIVACY = ("none", "dp", "dp-adaptive", "secure-aggregation")
MAX_WORKERS = 10_000
MAX_ROUNDS = 1_000_000

_RUN_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")


@dataclass(frozen=True, slots=True)
class Choice:
    """A part of a run with a name and settings, such as `--strategy NAME --set strategy.KEY=VALUE`.

    Attributes:
        settings: the field of `RunSpec` that holds its settings.
        names: valid names in this package, the default first; empty if they are not known here.
        group: entry-point group of more names from other packages.
    """

    settings: str
    names: tuple[str, ...] = ()
    group: str = ""

    def known(self) -> list[str]:
        """All valid names."""
        return [*self.names, *(installed(self.group) if self.group else ())]


CHOICES: Mapping[str, Choice] = {
    "workload": Choice("settings"),
    "strategy": Choice("strategy_settings", STRATEGIES, STRATEGY_GROUP),
    "codec": Choice("codec_settings", CODECS),
    "selection": Choice("selection_settings", SELECTIONS),
    "privacy": Choice("privacy_settings", PRIVACY),
}
"""The kinds of `--set KIND.KEY=VALUE`. Each is also a field of `RunSpec`, which holds the chosen name."""


def default_spec() -> RunSpec:
    """The defaults of `neurofed run`. 0 rounds means the preset's number."""
    return RunSpec(
        workload=DEFAULT_WORKLOAD,
        preset=DEFAULT_PRESET,
        workers=DEFAULT_WORKERS,
        chip=DEFAULT_CHIP,
        codec=CODECS[0],
        strategy=STRATEGIES[0],
        selection=SELECTIONS[0],
        privacy=PRIVACY[0],
        trace=True,
        join_timeout_s=DEFAULT_JOIN_TIMEOUT_S,
        round_timeout_s=DEFAULT_ROUND_TIMEOUT_S,
        stall_timeout_s=DEFAULT_STALL_TIMEOUT_S,
        max_staleness=DEFAULT_MAX_STALENESS,
    )


def checked(values: Mapping[str, Any], settings: Mapping[str, str]) -> RunSpec:
    """Make a `RunSpec` and check it.

    Args:
        values: the fields without settings, with the right types.
        settings: values by `KIND.KEY`.

    Raises:
        ConfigError: if a value is out of range; the message has the field.
    """
    absent = {field.name: getattr(RunSpec(), field.name) for field in RunSpec.DESCRIPTOR.fields}
    # Check first, because `RunSpec` itself cannot hold numbers beyond 32 bits.
    validate(cast(RunSpec, SimpleNamespace(**{**absent, **values})))
    return RunSpec(**values, **settings_by_field(settings))  # type: ignore[arg-type]


def validate(spec: RunSpec) -> None:
    """Check all values that do not depend on the workload.

    Raises:
        ConfigError: if a value is wrong.
    """
    _require("workers", 1 <= spec.workers <= MAX_WORKERS, f"1 to {MAX_WORKERS}", spec.workers)
    _require("min-workers", 0 <= spec.min_workers <= spec.workers, f"0 to {spec.workers}", spec.min_workers)
    _require("rounds", 0 <= spec.rounds <= MAX_ROUNDS, f"1 to {MAX_ROUNDS}", spec.rounds)
    _require("seed", 0 <= spec.seed < 2**31, "0 to 2147483647", spec.seed)
    if spec.initial:
        require_run_id(spec.initial, "initial")
    _require("join-timeout-s", 0 < spec.join_timeout_s < 1e6, "a positive number", spec.join_timeout_s)
    _require("round-timeout-s", 0 < spec.round_timeout_s < 1e6, "a positive number", spec.round_timeout_s)
    _validate_rounds(spec)
    _require("chip", "," not in spec.chip, "one chip, or an empty name for each worker's default", spec.chip)
    _validate_data(spec)
    _validate_continual(spec)
    for kind, choice in CHOICES.items():
        name = getattr(spec, kind)
        if name and choice.names and name not in choice.names and name not in (known := choice.known()):
            raise UnknownNameError(f"unknown {kind} {name!r}: {nearest(name, known)}")


def _validate_rounds(spec: RunSpec) -> None:
    """Check the options that decide when a round ends, and what happens to late updates."""
    _require("updates", 0 <= spec.updates <= spec.workers, f"0 to {spec.workers}", spec.updates)
    _require("buffer", 0 <= spec.buffer <= spec.workers, f"0 to {spec.workers}", spec.buffer)
    _require(
        "buffer",
        not (spec.buffer and spec.updates),
        "0 with --updates, because only one of the two can end a round",
        spec.buffer,
    )
    enough = _enough(spec)
    _require(
        "min-workers", spec.min_workers <= enough, f"0 to {enough}, the updates that end a round", spec.min_workers
    )
    _require("max-staleness", 0 <= spec.max_staleness <= MAX_ROUNDS, f"0 to {MAX_ROUNDS}", spec.max_staleness)
    _require("stall-timeout-s", 0 <= spec.stall_timeout_s < 1e6, "0 or a positive number", spec.stall_timeout_s)
    everybody = spec.selection in ("", SELECTIONS[0])
    _require(
        "selection",
        everybody or not spec.buffer,
        "'all' with --buffer, which gives tasks to all free workers",
        spec.selection,
    )
    _require("trace", spec.trace or spec.selection not in _BY_COST, f"true with --selection {spec.selection}", False)
    _require("trace", spec.trace or not spec.scale_work, "true with --scale-work", False)


def _validate_data(spec: RunSpec) -> None:
    """Check the options about the workers' data."""
    if spec.data:
        require_data_name(spec.data)
    _require("new-examples", 0 <= spec.new_examples < 2**31, "0 or more", spec.new_examples)
    _require("new-examples", bool(spec.data) or not spec.new_examples, "0 without --data", spec.new_examples)
    _require("max-drop", 0 <= spec.max_drop < 1, "0 or a fraction below 1", spec.max_drop)
    _require("max-drop", bool(spec.data) or not spec.max_drop, "0 without --data", spec.max_drop)
    _require("max-drop", not (spec.max_drop and spec.buffer), "0 with --buffer", spec.max_drop)
    _require("local-steps", 0 <= spec.local_steps <= MAX_ROUNDS, f"0 to {MAX_ROUNDS}", spec.local_steps)


def _validate_continual(spec: RunSpec) -> None:
    """Check the options of continual learning."""
    for field in _CONTINUAL_COUNTS:
        value = getattr(spec, field)
        _require(field.replace("_", "-"), 0 <= value <= MAX_ROUNDS, f"0 to {MAX_ROUNDS}", value)
    _require("every-s", spec.every_s == 0 or 0.1 <= spec.every_s <= 1e8, "0, or 0.1 to 1e8 seconds", spec.every_s)
    _require("burst", is_standing(spec) or not spec.burst, "0 without --new-examples or --every-s", spec.burst)


def _require(name: str, holds: bool, expected: str, got: object) -> None:
    if not holds:
        raise ConfigError(f"{name}: expected {expected}, got {got!r}")


def _enough(spec: RunSpec) -> int:
    """Number of updates that end a round: `updates` or `buffer`, else the number of workers."""
    return spec.updates or spec.buffer or spec.workers


def quorum(spec: RunSpec) -> int:
    """Fewest updates that a round needs: `min_workers`, or by default more than half of the workers."""
    return spec.min_workers or min(spec.workers // 2 + 1, _enough(spec))


def require_run_id(run_id: str, option: str = "run id") -> str:
    """Check the name of a run, which is also the name of its folder. `option` is for the error message.

    Raises:
        ConfigError: if the name has other characters or is too long.
    """
    if not _RUN_ID.fullmatch(run_id):
        raise ConfigError(f"{option}: expected a name with 1 to 100 letters, digits, '.', '_' or '-', got {run_id!r}")
    return run_id


def parse_settings(pairs: Iterable[str]) -> dict[str, str]:
    """Read `KIND.KEY=VALUE` pairs into a dictionary with the keys `KIND.KEY`. The kinds are those of `CHOICES`.

    Raises:
        ConfigError: if a pair is malformed or given twice.
        UnknownNameError: if there is no such kind.
    """
    settings: dict[str, str] = {}
    for pair in pairs:
        name, separator, value = pair.partition("=")
        kind, _, key = name.partition(".")
        if not (separator and kind and key):
            raise ConfigError(
                f"--set: expected KIND.KEY=VALUE, where KIND is one of {', '.join(CHOICES)}, got {pair!r}"
            )
        if kind not in CHOICES:
            raise UnknownNameError(f"--set {pair}: unknown KIND {kind!r}: {nearest(kind, CHOICES)}")
        if name in settings:
            raise ConfigError(f"--set: expected {name} once, got it twice: remove one")
        settings[name] = value
    return settings


def settings_by_field(settings: Mapping[str, str]) -> dict[str, dict[str, str]]:
    """The result of `parse_settings` as fields of `RunSpec`."""
    fields: dict[str, dict[str, str]] = {choice.settings: {} for choice in CHOICES.values()}
    for name, value in settings.items():
        kind, _, key = name.partition(".")
        fields[CHOICES[kind].settings][key] = value
    return fields


def settings_of(spec: RunSpec, kind: str) -> dict[str, str]:
    """The settings of one of the `CHOICES`."""
    return dict(getattr(spec, CHOICES[kind].settings))


_TABLES = {choice.settings: choice.settings.replace("_", "-") for choice in CHOICES.values()}
_KEYS = {field.name: field.name.replace("_", "-") for field in RunSpec.DESCRIPTOR.fields if field.name not in _TABLES}
_KEYS["rounds"] = "num-server-rounds"
"""Key of each field in Flower's configuration, in kebab case. The number of rounds has Flower's own key."""


def to_run_config(spec: RunSpec) -> dict[str, bool | int | float | str]:
    """A run as Flower's flat run configuration. Settings are JSON objects."""
    values = {key: getattr(spec, field) for field, key in _KEYS.items()}
    tables = {key: json.dumps(dict(getattr(spec, field)), sort_keys=True) for field, key in _TABLES.items()}
    return {**values, **tables}


def to_task_config(spec: RunSpec) -> dict[str, bool | int | float | str]:
    """The configuration that each task carries. Options of continual learning that are off cost no bytes."""
    unused = {_KEYS[field] for field in (*_CONTINUAL_COUNTS, "every_s") if not getattr(spec, field)}
    return {key: value for key, value in to_run_config(spec).items() if key not in unused}


def from_run_config(config: Mapping[str, object]) -> RunSpec:
    """The inverse of `to_run_config`. Missing keys and empty names get their defaults.

    Raises:
        ConfigError: if a value has the wrong type or is out of range; the message has the key.
    """
    defaults = to_run_config(default_spec())
    values = {**defaults, **{k: v for k, v in config.items() if v is not None}}
    spec = RunSpec()
    for field, key in _KEYS.items():
        try:
            if isinstance(values[key], bool) is not isinstance(defaults[key], bool):
                raise TypeError  # `RunSpec` would accept true as 1
            setattr(spec, field, values[key])
        except (TypeError, ValueError, OverflowError):
            raise ConfigError(f"{key}: expected another type, got {values[key]!r}: see `neurofed run --help`") from None
    for field, key in _TABLES.items():
        try:
            getattr(spec, field).update(json.loads(str(values[key])))
        except (TypeError, ValueError, AttributeError, RecursionError):
            raise ConfigError(f"{key}: expected a JSON object of strings, got {values[key]!r}") from None
    for kind, choice in CHOICES.items():  # runs of older versions do not have all of them
        if choice.names and not getattr(spec, kind):
            setattr(spec, kind, choice.names[0])
    validate(spec)
    return spec
