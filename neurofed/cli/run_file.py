"""Run files: options of a run as TOML. Flags and environment variables override them."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import click

from neurofed.cli.defaults import convert_to_default, format_toml_value
from neurofed.cli.lists import ListOf
from neurofed.errors import ConfigError, UnknownNameError, nearest
from neurofed.options import spec
from neurofed.options.settings import key_to_field
from neurofed.storage.text_files import read_toml

_SETTINGS_TABLES = {choice.settings: kind for kind, choice in spec.CHOICES.items()}
_VALID_KEYS = {*spec.OPTIONS, *_SETTINGS_TABLES, "run_id", "set", "json"}
_LOCAL_KEYS = {"baselines", "out", "resume", "device", "listen", "http"}
_LOCAL_KEYS |= {"clients", "per_round", "deadline_s", "population", "processes", "ray"}
"""Valid only for the commands that have these options."""


def load_run_file(ctx: click.Context, _: click.Parameter, path: Path | None) -> dict[str, str | tuple[str, ...]]:
    """Callback of the argument RUN.TOML: use the file's values as defaults of the options.

    Returns:
        The settings in the file, in the form of `spec.parse_settings`. `merge_settings` adds those of the flags.
        For a command that trains studies, a setting may have a tuple of values.

    Raises:
        ConfigError: if the file cannot be read, or has a key that is not an option.
    """
    if path is None:
        return {}
    table = read_toml(path, "a TOML file of a run's options")
    options = {key.replace("-", "_"): value for key, value in table.items()}
    parameters = {str(one.name): one for one in ctx.command.params}
    valid = _VALID_KEYS | (parameters.keys() & _LOCAL_KEYS)
    if unknown := next((key for key in options if key not in valid), None):
        known = [key.replace("_", "-") for key in valid]
        raise UnknownNameError(f"{path}: unknown option {unknown!r}: {nearest(unknown.replace('_', '-'), known)}")
    if "json" in options:
        options["as_json"] = options.pop("json")
    flags = convert_to_default(parameters["settings"], options.pop("set", []), f"{path}: set")
    settings: dict[str, str | tuple[str, ...]] = dict(spec.parse_settings(tuple(flags)))
    takes_lists = any(isinstance(one.type, ListOf) for one in parameters.values())
    for field, kind in _SETTINGS_TABLES.items():
        values = options.pop(field, {})
        if not isinstance(values, dict) or not all(_is_setting(value, takes_lists) for value in values.values()):
            raise ConfigError(f"{path}: expected a table [{field.replace('_', '-')}] of KEY = VALUE, got {values!r}")
        for key, value in values.items():
            is_list = isinstance(value, list)
            settings[f"{kind}.{key}"] = tuple(map(format_toml_value, value)) if is_list else format_toml_value(value)
    for key, value in options.items():
        if key in parameters:
            options[key] = convert_to_default(parameters[key], value, f"{path}: {key.replace('_', '-')}")
    ctx.default_map = {**(ctx.default_map or {}), **options}
    return settings


def _is_setting(value: object, takes_lists: bool) -> bool:
    values = value if isinstance(value, list) and value and takes_lists else [value]
    return not any(isinstance(one, dict | list) for one in values)


run_file_argument = click.argument(
    "run_file",
    metavar="[RUN.TOML]",
    required=False,
    type=click.Path(path_type=Path),
    callback=load_run_file,
    is_eager=True,
)
"""The argument RUN.TOML of commands that take a run's options."""


def merge_settings(from_file: Mapping[str, object], flags: tuple[str, ...]) -> tuple[str, ...]:
    """Merge the settings of a run file and of `--set`, which has priority. The result has the form of `--set`."""
    merged = dict(from_file)
    written = {key_to_field(name): name for name in from_file}  # a key may have `-` or `_`
    for name, value in spec.parse_settings(flags).items():
        merged[written.get(key_to_field(name), name)] = value
    return tuple(f"{name}={value}" for name, value in merged.items())
