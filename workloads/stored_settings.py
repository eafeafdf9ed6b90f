"""All settings of a run's workload as text. The run stores them, and each task carries them.

So a run keeps its values if its preset changes, or if a worker has another version of a plug-in.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any

from neurofed import plugins
from neurofed.options.settings import format_value, key_to_field, override
from workloads.base import Workload
from workloads.plugin import Plugin


def format_settings(workload: str, settings: object) -> dict[str, str]:
    """The values of the settings that may leave this machine."""
    kinds = _list_shared_kinds(workload)
    values = {field.name: getattr(settings, field.name) for field in list_fields(settings)}
    return {name: format_value(value) for name, value in values.items() if type(value) in kinds}


def restore_settings(
    workload: Workload[Any], preset: str, values: Mapping[str, str], changes: Mapping[str, str]
) -> Any:
    """The settings with stored `values` in place of the preset's, and then with `changes`.

    Raises:
        ConfigError: as `Workload.settings`.
    """
    if not (differing := _find_differing(workload, preset, values)):
        return workload.settings(preset, dict(changes))
    if isinstance(workload, Plugin):  # its `settings` may treat the user's values and the preset's differently
        stored = override(workload.presets[preset], differing)
        return workload.with_preset(preset, stored).settings(preset, dict(changes))
    changed = set(map(key_to_field, changes))
    kept = {name: text for name, text in differing.items() if name not in changed}
    return workload.settings(preset, {**kept, **changes})


def list_fields(settings: object) -> list[dataclasses.Field[Any]]:
    """The fields that a run can set. Settings that are no dataclass have none."""
    return [field for field in dataclasses.fields(settings) if field.init] if dataclasses.is_dataclass(settings) else []


def _find_differing(workload: Workload[Any], preset: str, values: Mapping[str, str]) -> dict[str, str]:
    """The values that this machine's preset does not have. A setting that is newer than they are gets its default."""
    if not values:
        return {}
    today = workload.presets.get(preset)
    kinds, fields = _list_shared_kinds(workload.name), list_fields(today)
    shared = (field for field in fields if type(getattr(today, field.name)) in kinds and type(field.default) in kinds)
    wanted = {field.name: format_value(field.default) for field in shared} | dict(values)
    own = {field.name: format_value(getattr(today, field.name)) for field in fields}
    return {name: text for name, text in wanted.items() if own.get(name, text) != text}


def _list_shared_kinds(workload: str) -> tuple[type, ...]:
    """A plug-in's text may be a path or a secret of the machine that has imported it."""
    return (bool, int, float, str) if plugins.is_built_in_workload(workload) else (bool, int, float)
