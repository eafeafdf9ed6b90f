"""Keeps a stored model of a user's module on its own forward method, if a version up to 0.10 did not convert it.

Today's converter takes more modules, and their networks have other tensors than the stored model.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from neuro_engine.layer_names import OWN_PREFIX
from neurofed.v1.control_pb2 import RunSpec

OWN_FORWARD: Final = "own_forward"
_NEWER_SETTING: Final = "force_conversion"
"""Each module has stored it since version 0.11."""


def find_stored_forward(stored_settings: Mapping[str, str], tensor_names: Iterable[str]) -> dict[str, str]:
    """The setting that a model needs for its tensors, if an earlier version has stored it."""
    is_needed = _NEWER_SETTING not in stored_settings and any(name.startswith(OWN_PREFIX) for name in tensor_names)
    return {OWN_FORWARD: "true"} if is_needed else {}


def keep_stored_forward(run: RunSpec, tensor_names: Iterable[str]) -> None:
    """Add that setting to a run. The names of its model's tensors are read only if it may be of an earlier version."""
    if not run.resolved_settings or OWN_FORWARD in run.resolved_settings:
        run.settings.update(find_stored_forward(run.resolved_settings, tensor_names))
