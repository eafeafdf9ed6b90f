"""Settings of a workload, strategy, codec and so on: a frozen dataclass, read from text or JSON.

A field may be `bool`, `int`, `float`, `str` or a `Literal` of strings; `Annotated[int, Range(1)]` bounds a number:

    @dataclass(frozen=True)
    class Settings:
        lr: Annotated[float, Range(0.0)] = 1e-3
        partition: Literal["iid", "dirichlet"] = "iid"

A key may be written with `-` for `_`. Workers take a `str` for a path, unless it is `Annotated[str, NeverOpened()]`.
"""

from __future__ import annotations

import dataclasses
import functools
import math
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Annotated, Any, Literal, TypeVar, get_args, get_origin, get_type_hints

from neurofed.errors import ConfigError, UnknownNameError, UnknownSettingError, nearest

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

S = TypeVar("S", bound="DataclassInstance")
P = TypeVar("P")
MAX_INTEGER = 2**63 - 1
"""Largest number of elements of an array."""
MAX_NUMBER = 1e30
"""Largest number, unless a `Range` states another. A sum of such numbers fits into float32."""
_USUAL_NAMES = {"learning_rate": "lr", "epochs": "local_epochs", "time_steps": "steps", "timesteps": "steps"}
"""Our settings, by the names that they have in other libraries."""


@dataclasses.dataclass(frozen=True, slots=True)
class Range:
    """The valid range of a number, including both ends. Without a maximum, a setting has that of its type."""

    minimum: float
    maximum: float = math.inf

    def __contains__(self, value: float) -> bool:
        return self.minimum <= value <= self.maximum

    def __str__(self) -> str:
        """The range as text, to follow "a number" in an error message."""
        low = f" of at least {self.minimum:.12g}" if self.minimum > -math.inf else ""
        return f" from {self.minimum:.12g} to {self.maximum:.12g}" if self.maximum < math.inf else low


@dataclasses.dataclass(frozen=True, slots=True)
class NeverOpened:
    """Marks a text that is no path, URL or module's name, so a run may set it without the consent of a worker's owner.

    Attributes:
        prefix: the mark holds only for the values that begin with this.
    """

    prefix: str = ""


def is_never_opened(kind: type, name: str, value: str) -> bool:
    """Whether the type of a setting of the class `kind` is a `Literal`, or has `NeverOpened` for this value."""
    hint = _read_type_hints(kind).get(name)
    marks = [mark for mark in get_args(hint) if isinstance(mark, NeverOpened)]
    return get_origin(hint) is Literal or any(value.startswith(mark.prefix) for mark in marks)


def is_free_text(kind: type, name: str) -> bool:
    """Whether the class `kind` has this setting, and it takes any text."""
    hint = _read_type_hints(kind).get(name)
    return (get_args(hint)[0] if get_origin(hint) is Annotated else hint) is str


def from_preset(presets: Mapping[str, S], preset: str, overrides: Mapping[str, object]) -> S:
    """The settings of a preset, with some values replaced.

    Args:
        presets: settings by name.
        preset: one of the names.
        overrides: text or JSON value by setting.

    Raises:
        UnknownNameError: if there is no such preset.
        UnknownSettingError: if there is no such setting.
        ConfigError: if a value has the wrong type or is out of range.
    """
    if preset not in presets:
        raise UnknownNameError(f"unknown preset {preset!r}: {nearest(preset, presets)}")
    return override(presets[preset], overrides)


@functools.cache
def _read_type_hints(kind: type) -> Mapping[str, Any]:
    return get_type_hints(kind, include_extras=True)


def override(settings: S, overrides: Mapping[str, object]) -> S:
    """Copy `settings` with new values in the given fields.

    Args:
        settings: an instance of a frozen dataclass.
        overrides: text or JSON value by field.

    Raises:
        UnknownSettingError: if there is no such field.
        ConfigError: if a value has the wrong type or is out of range, or a field is given twice.
    """
    hints = _read_type_hints(type(settings))
    types = {field.name: hints[field.name] for field in dataclasses.fields(settings)}  # class variables are no settings
    values: dict[str, Any] = {}
    for key, value in overrides.items():
        name = key_to_field(key)
        if name not in types:
            raise UnknownSettingError(f"unknown setting {key!r}: {nearest(find_field(key, types) or key, types)}")
        require(
            name not in values,
            f"setting {key!r} is given twice, with '-' and with '_' in its name: remove one",
        )
        values[name] = parse(key, types[name], value)
    return dataclasses.replace(settings, **values)


def format_value(value: object) -> str:
    """A setting's value as the text that `parse` reads."""
    return str(value).lower() if isinstance(value, bool) else str(value)


def key_to_field(key: str) -> str:
    """The field of a key: `down-fraction` means `down_fraction`."""
    return key.replace("-", "_")


def find_field(key: str, fields: Collection[str]) -> str:
    """The field that a key names, also by its name in other libraries. Empty if there is none."""
    name = key_to_field(key)
    return next((one for one in (name, _USUAL_NAMES.get(name)) if one in fields), None) or ""


def require(condition: bool, text: str) -> None:
    """Raise ConfigError with `text` unless the condition holds. For rules that a setting's type cannot express."""
    if not condition:
        raise ConfigError(text)


def parse(key: str, kind: Any, value: object) -> bool | int | float | str:
    """Read a value as the type of its setting.

    Args:
        key: the setting, for error messages.
        kind: its type, as annotated.
        value: text (`"0.5"`, `"true"`) or a JSON value (`0.5`, `True`).

    Raises:
        ConfigError: if the value has another type or is out of range.
    """
    bounds = Range(-math.inf)
    if get_origin(kind) is Annotated:
        kind, bounds = get_args(kind)
    if get_origin(kind) is Literal:
        return _require_parsed(key, value, _parse_text(value, get_args(kind)), f"one of {', '.join(get_args(kind))}")
    if kind is str:
        return _require_parsed(key, value, _parse_text(value), "text")
    if kind is bool:
        return _require_parsed(key, value, _parse_boolean(value), "true or false")
    number = _parse_integer(value) if kind is int else _parse_number(value)
    expected = "a whole number" if kind is int else "a number"
    largest = MAX_INTEGER if kind is int else MAX_NUMBER
    if number is not None and number in bounds and bounds.maximum == math.inf and abs(number) > largest:
        raise ConfigError(f"setting {key!r}: expected {expected} up to {largest}, got {value!r}")
    return _require_parsed(key, value, number if number is None or number in bounds else None, f"{expected}{bounds}")


def _require_parsed(key: str, got: object, parsed: P | None, expected: str) -> P:
    if parsed is None:
        raise ConfigError(f"setting {key!r}: expected {expected}, got {got!r}")
    return parsed


def _parse_text(value: object, allowed: Collection[str] | None = None) -> str | None:
    return value if isinstance(value, str) and (allowed is None or value in allowed) else None


def _parse_boolean(value: object) -> bool | None:
    match value.strip().lower() if isinstance(value, str) else value:
        case True | "true" | "yes" | "on" | "1":
            return True
        case False | "false" | "no" | "off" | "0":
            return False
    return None


def _parse_integer(value: object) -> int | None:
    # `True` is an int in Python, but not a number in JSON.
    if isinstance(value, bool) or not isinstance(value, int | str):
        return None
    try:
        number = int(value)
    except ValueError:
        return None
    return number


def _parse_number(value: object) -> float | None:
    if isinstance(value, bool) or not isinstance(value, int | float | str):
        return None
    try:
        number = float(value)
    except (ValueError, OverflowError):
        return None
    return number if math.isfinite(number) else None
