"""Values of a TOML file as defaults of options, with the same checks as on the command line."""

from __future__ import annotations

from typing import Any

import click
from click.types import BoolParamType, FloatParamType, IntParamType

from neurofed.cli.lists import ListOf
from neurofed.errors import ConfigError

_OPTION_TYPES: tuple[tuple[type[click.ParamType[Any]], click.ParamType[Any], str], ...] = (
    (IntParamType, click.INT, "a whole number"),
    (FloatParamType, click.FLOAT, "a number"),
    (BoolParamType, click.BOOL, "true or false"),
)
"""For each type of option: the type without a range, and its name. click checks the range later."""


def convert_to_default(option: click.Parameter, value: Any, where: str) -> str | list[str]:
    """Convert a value to the form that click expects for an option's default.

    Args:
        option: the option.
        value: the value in the TOML file.
        where: file and key, for the error message.

    Raises:
        ConfigError: if the value has the wrong type.
    """
    if value and isinstance(value, list) and isinstance(option.type, ListOf):
        return [_convert_scalar(option, one, where) for one in value]
    if isinstance(value, list) and (getattr(option, "multiple", False) or option.nargs != 1):
        return [_convert_scalar(option, one, where) for one in value]
    text = _convert_scalar(option, value, where)
    return [text] if getattr(option, "multiple", False) else text


def format_toml_value(value: Any) -> str:
    """Write a TOML value as on the command line."""
    return str(value).lower() if isinstance(value, bool) else str(value)


def _convert_scalar(option: click.Parameter, value: Any, where: str) -> str:
    single = option.type.single if isinstance(option.type, ListOf) else option.type
    kinds = (entry for entry in _OPTION_TYPES if isinstance(single, entry[0]))
    _, kind, expected = next(kinds, (None, click.STRING, "a string"))
    is_whole = isinstance(value, float) and value.is_integer()
    text = format_toml_value(int(value) if is_whole and isinstance(kind, IntParamType) else value)
    if single is not option.type and kind is not click.STRING:  # a text such as "0,1,2"
        kind = ListOf(kind)
    try:
        if not isinstance(value, dict | list):
            kind.convert(text, option, None)
            return text
    except click.BadParameter:
        pass
    raise ConfigError(f"{where}: expected {expected}, got {text}")
