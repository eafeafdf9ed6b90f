"""Warns the callers of Python functions of arguments and settings that have no effect."""

from __future__ import annotations

import inspect
import warnings
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from workloads.ignored_settings import find_ignored_settings

if TYPE_CHECKING:
    from neurofed.v1.control_pb2 import RunSpec

_ARGUMENTS: Final = {"clients": "in Python: pass workers=", "per_round": "in Python: pass per_round= to federate"}


def warn_of_settings(run: RunSpec, defaults: Iterable[str] = ()) -> None:
    """Give a `UserWarning` for each ignored setting."""
    for key, reason in find_ignored_settings(run, _ARGUMENTS, defaults).items():
        warn_of_no_effect(f"workload.{key}", reason)


def warn_of_no_effect(argument: str, reason: str) -> None:
    """Give a `UserWarning` that names the user's own line."""
    frame = inspect.currentframe()
    level = 1
    while frame and frame.f_globals.get("__name__", "").startswith("neurofed.api."):
        frame = frame.f_back
        level += 1
    warnings.warn(f"{argument} has no effect {reason}", stacklevel=level)
