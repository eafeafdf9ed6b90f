"""Lets a run open only what the worker's owner has named.

Each text that a run sets counts as a path, a URL or a module's name, unless the setting's type says that it is none. So
a new setting is refused until somebody has thought about it. The texts are checked before a workload's code gets them.
"""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any, Final

from neuro_engine.chip import available
from neurofed.errors import PrivateError
from neurofed.options.settings import is_never_opened, key_to_field
from neurofed.v1.control_pb2 import RunSpec
from worker.data.own_data import FOLDER_PREFIX
from workloads import registry
from workloads.pretrained import frozen
from workloads.traits import describe_settings

ALLOW: Final = "allow"
"""In a node's configuration, each entry that begins with this is an allowed value. `allow=true` allows all values."""
ALLOW_VARIABLE: Final = "NEUROFED_ALLOW"
"""Allowed paths, with colons between them. The nodes of Flower's simulation have no configuration of their own."""
_CHIP_OPTION: Final = "--chip"


def list_named_values(run: RunSpec) -> list[tuple[str, str]]:
    """The texts of a run that a worker might open, each after its option, except those of an installed preset.

    Raises:
        ConfigError: if the workload is not installed.
    """
    presets = registry.load(run.workload).presets
    named = [(_CHIP_OPTION, run.chip)] if run.chip and run.chip not in available() else []
    for key, value in sorted({*run.settings.items(), *run.resolved_settings.items()}):
        name = key_to_field(key)
        known = [getattr(preset, name) for preset in presets.values() if hasattr(preset, name)]
        # The workload itself refuses an unknown setting or preset
        if known and value not in known and _may_be_opened(presets.get(run.preset), name, value):
            named.append((f"workload.{key}", value))
    return named


def require_allowed(run: RunSpec, node: Mapping[str, Any]) -> None:
    """Check that a run names nothing but what this node's owner has allowed.

    Raises:
        PrivateError: if it does. The message is the same whether a path exists or not.
        ConfigError: if the workload or a setting is not known here, or a frozen file has no digest.
    """
    if node.get(ALLOW) is not True:
        for option, value in list_named_values(run):
            allowed = _read_allowed(node, option)
            if not _is_allowed(value, allowed) or _overlaps_other_data(value, run, node):
                raise PrivateError(
                    f"{option}: this worker's owner has not allowed {value[:200]!r}, or it does not exist: start the "
                    "worker with --allow and that path or value. Local data need the run's option --data instead"
                )
    frozen.list_digests(registry.read_settings(run))  # with a digest, the source is never opened


def reads_named_files(run: RunSpec) -> bool:
    """Whether the run, or its preset on this machine, has a setting that names an existing file or folder."""
    return bool(list_named_files(run))


def list_named_files(run: RunSpec) -> dict[str, str]:
    """The texts of those settings, by name."""
    settings = registry.read_settings(run)
    fields = dataclasses.fields(settings) if dataclasses.is_dataclass(settings) else ()
    values = ((field.name, getattr(settings, field.name)) for field in fields)
    texts = ((name, value) for name, value in values if value and isinstance(value, str))
    return {name: value for name, value in texts if _may_be_opened(settings, name, value) and _exists(value)}


def _may_be_opened(settings: object, name: str, value: str) -> bool:
    if settings is None or isinstance(getattr(settings, name, None), bool | int | float):
        return False
    if name == "classes" or (name, value) == ("data", registry.OWN):  # the aggregator sets these in any workload
        return False
    return name not in describe_settings(settings).frozen_files and not is_never_opened(type(settings), name, value)


def _read_allowed(node: Mapping[str, Any], option: str) -> list[str]:
    values = [value for key, value in node.items() if key.startswith(ALLOW) and isinstance(value, str)]
    own_chip = [str(node.get("chip", ""))] if option == _CHIP_OPTION else []
    return [*values, *filter(None, [*own_chip, *os.environ.get(ALLOW_VARIABLE, "").split(os.pathsep)])]


def _is_allowed(value: str, allowed: Collection[str]) -> bool:
    """A path must exist. Otherwise any URL or module's name would count as a file in an allowed working directory."""
    if value in allowed:
        return True
    path = _resolve(value)
    return any(path.is_relative_to(_resolve(one)) for one in allowed if one) and _exists(value)


def _overlaps_other_data(value: str, run: RunSpec, node: Mapping[str, Any]) -> bool:
    """A run that read local data through a setting would evade their budget, and the limits on their metrics."""
    own_key = f"{FOLDER_PREFIX}{run.data}"
    folders = [_resolve(str(one)) for key, one in node.items() if key.startswith(FOLDER_PREFIX) and key != own_key]
    path = _resolve(value)
    return any(path.is_relative_to(folder) or folder.is_relative_to(path) for folder in folders)


def _exists(value: str) -> bool:
    return os.path.exists(_resolve(value))  # noqa: PTH110 (`Path` raises for a long name or a closed folder)


def _resolve(value: str) -> Path:
    """The path without `~`, `..` and links. No file has a null character in its name, and `realpath` refuses one."""
    text = value.replace("\0", "\N{REPLACEMENT CHARACTER}")
    return Path(os.path.realpath(os.path.expanduser(text)))  # noqa: PTH111 (`Path` raises for an unknown user)
