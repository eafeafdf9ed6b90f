"""Keeps a stored model of a user's module on its own forward method, if a version up to 0.9 did not convert it.

Today's converter takes more modules, and their networks have other tensors than the stored model.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from neuro_engine.layer_names import OWN_PREFIX
from neurofed.v1.control_pb2 import RunSpec

OWN_FORWARD: Final = "own_forward"


def find_stored_forward(stored_settings: Mapping[str, str], tensor_names: Iterable[str]) -> dict[str, str]:
    """The setting that a model needs for its tensors, unless it was stored with that setting."""
    is_needed = OWN_FORWARD not in stored_settings and any(name.startswith(OWN_PREFIX) for name in tensor_names)
    return {OWN_FORWARD: "true"} if is_needed else {}


def keep_stored_forward(run: RunSpec, tensor_names: Iterable[str]) -> None:
    """Add that setting to a run. The names of its model's tensors are read only if it has stored no settings."""
    if not run.resolved_settings:
        run.settings.update(find_stored_forward({}, tensor_names))
