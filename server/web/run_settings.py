"""The settings that the dashboard shows: those that a run has changed, and those of a preset."""

from __future__ import annotations

import copy
import itertools
from pathlib import Path
from typing import Final

from neurofed.errors import ConfigError
from neurofed.events.fold import fold_all
from neurofed.events.log import read_events
from neurofed.options import spec
from neurofed.options.meanings import describe_settings_class
from neurofed.options.settings import key_to_field
from neurofed.plugins import is_built_in_workload
from neurofed.report.data import JsonObject
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.v1.control_pb2 import RunSpec
from workloads import registry
from workloads.traits import describe_settings

_MAIN_OPTIONS: Final = ("workload", "preset", "data", "workers", "rounds", "seed", "chip", "codec", "strategy")
"""These are given also if they have their defaults, which can depend on the preset."""


def describe_submission(folder: Path) -> JsonObject:
    """What a run was submitted with, without the classes and digests that it has added to its settings since.

    `options` has the main fields of `RunSpec` and all others that differ from their defaults. `set` has the values of
    `--set`, and `automatic` names those of them that the run would have without that option. `preset_options`
    names the options whose values the run would have from its preset.
    """
    submitted = fold_all(itertools.islice(read_events(folder / EVENTS_FILE), 1))
    run = submitted.spec
    options = {
        name: getattr(run, name)
        for name, option in spec.OPTIONS.items()
        if name in _MAIN_OPTIONS or getattr(run, name) != option.default
    }
    return {
        "options": options,
        "set": _list_settings(run),
        "automatic": _list_automatic(run),
        "preset_options": _list_preset_options(run),
        "default_rounds": submitted.default_rounds,
    }


def _list_settings(run: RunSpec) -> dict[str, str]:
    return {
        f"{kind}.{key_to_field(key)}": value
        for kind in spec.CHOICES
        for key, value in sorted(spec.settings_of(run, kind).items())
    }


def _list_automatic(run: RunSpec) -> list[str]:
    """The settings that a submission adds by itself, if the run has them with the same value."""
    bare = copy.copy(run)
    bare.codec = str(spec.OPTIONS["codec"].default)
    bare.codec_settings.pop("down", None)
    bare.settings.pop("min_partition_size", None)
    chosen = _list_settings(bare)
    try:
        registry.set_default_codecs(bare)
        registry.set_min_partition_size(bare, registry.resolve_settings(bare))
    except ConfigError:  # its workload is no longer installed
        return []
    added = _list_settings(bare).items() - chosen.items()
    return sorted(name for name, _ in added & _list_settings(run).items())


def _list_preset_options(run: RunSpec) -> list[str]:
    bare = copy.copy(run)
    bare.codec = str(spec.OPTIONS["codec"].default)
    bare.codec_settings.pop("down", None)
    try:
        registry.set_default_codecs(bare)
        chip = registry.find_default_chip(run.workload, run.preset)
    except ConfigError:  # its workload is no longer installed
        return []
    has_its_codec = (bare.codec, dict(bare.codec_settings)) == (run.codec, dict(run.codec_settings))
    return [name for name, is_same in (("chip", chip == run.chip), ("codec", has_its_codec)) if is_same]


def list_preset_settings(workload: str, preset: str) -> list[JsonObject]:
    """The `name`, `value` and `meaning` of each setting that a preset reads.

    A plug-in's texts have no value here, because they may be secrets of this machine.

    Raises:
        ConfigError: if there is no such workload or preset.
    """
    settings = registry.load(workload).settings(preset, {})
    unread = describe_settings(settings).unread_settings
    shows_texts = is_built_in_workload(workload)
    return [
        {"name": f"workload.{name}", "value": _format_value(getattr(settings, name), shows_texts), "meaning": meaning}
        for name, meaning in describe_settings_class(type(settings)).items()
        if name not in unread
    ]


def _format_value(value: object, shows_texts: bool) -> str | None:
    if isinstance(value, bool | int | float):
        return str(value).lower()
    return str(value) if shows_texts else None
