"""The values of a preset as each task states them, so that a worker of another version trains the same model.

A new setting's default must mean what earlier versions did. So a worker gives that default to a setting that the
aggregator does not know, and can ignore one that it does not know itself while that has its default.
"""

from __future__ import annotations

import dataclasses
import functools
import json
from collections.abc import Iterable, Mapping
from typing import Any

from neurofed.errors import ConfigError
from neurofed.options.settings import format_value, key_to_field
from neurofed.plugins import find_workload, is_built_in_workload
from neurofed.version import __version__


def encode_preset(workload: str, preset: str, reset: Iterable[str] = ()) -> str:
    """Two JSON objects in a list: the settings that have their default, and the others. Empty without such a preset.

    The settings with the keys `reset` have their default, whatever the preset says.
    """
    values, defaults = _read_preset(workload, preset)
    if not values:
        return ""
    values |= {name: defaults[name] for name in map(key_to_field, reset)}
    usual = {name: value for name, value in values.items() if value == defaults.get(name)}
    chosen = {name: value for name, value in values.items() if name not in usual}
    return json.dumps([usual, chosen], separators=(",", ":"))


@functools.lru_cache(maxsize=8)  # each task asks several times
def find_differing_values(workload: str, preset: str, encoded: str) -> Mapping[str, str]:
    """The settings that turn this version's preset into that of the aggregator, which has `encoded` it.

    Raises:
        ConfigError: if the aggregator's preset needs a setting that this version lacks, or the text is malformed.
    """
    values, defaults = _read_preset(workload, preset)
    if not values:  # a relay need not have the workload, and a worker refuses an unknown preset later
        return {}
    try:
        usual, chosen = json.loads(encoded)
        wanted = {**defaults, **usual, **chosen}
    except (TypeError, ValueError, RecursionError):
        raise ConfigError(f"expected a preset's values as two JSON objects, got {encoded[:80]!r}") from None
    known = {field.name for field in dataclasses.fields(_find_preset(workload, preset))}  # 0.7 may send local texts
    if unknown := sorted(chosen.keys() - known):
        raise ConfigError(
            f"the aggregator's preset {preset!r} of {workload!r} sets {unknown[0][:80]!r}, which is unknown to this "
            f"worker (neurofed {__version__}): update it"
        )
    texts = {name: format_value(value) for name, value in wanted.items() if name in values}
    return {name: text for name, text in texts.items() if text != format_value(values[name])}


def list_changed_texts(workload: str, preset: str) -> list[str]:
    """The text settings to which a preset does not give their default."""
    settings = _find_preset(workload, preset)
    fields = dataclasses.fields(settings) if dataclasses.is_dataclass(settings) else ()
    return [one.name for one in fields if isinstance(one.default, str) and getattr(settings, one.name) != one.default]


def _find_preset(workload: str, preset: str) -> Any:
    return getattr(find_workload(workload), "presets", {}).get(preset)


def _read_preset(workload: str, preset: str) -> tuple[dict[str, Any], dict[str, Any]]:
    """The values of a preset that travel, and the defaults of these settings."""
    settings = _find_preset(workload, preset)
    if not dataclasses.is_dataclass(settings):
        return {}, {}
    # A plug-in's text may be a path or a secret of the machine that has imported it
    kinds = (bool, int, float, str) if is_built_in_workload(workload) else (bool, int, float)
    fields = [one for one in dataclasses.fields(settings) if one.init and type(getattr(settings, one.name)) in kinds]
    values = {field.name: getattr(settings, field.name) for field in fields}
    return values, {field.name: field.default for field in fields if type(field.default) in kinds}
