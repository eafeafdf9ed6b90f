"""The attributes of a user's object as the memory of a rule, so that checkpoints have them. Nothing is pickled."""

from __future__ import annotations

import inspect
from typing import Any

from neurofed.errors import ConfigError
from server.aggregation.base import Memory
from workloads.training.stored_values import (
    STORABLE,
    NotStorableError,
    pack_problem,
    pack_values,
    unpack_problem,
    unpack_values,
)


def store_attributes(owner: object) -> Memory:
    """The object's attributes, those of its class included. If one cannot be stored, the result has only the reason."""
    try:
        return pack_values(_list_attributes(owner))
    except NotStorableError as error:
        return pack_problem(f"its attribute {error}")


def require_stored(memory: Memory, name: str, advice: str) -> None:
    """Raise `ConfigError` if `store_attributes` could not store an object."""
    if problem := unpack_problem(memory):
        raise ConfigError(
            f"resume: no checkpoint has the state of {name}, because {problem}; checkpoints hold {STORABLE}: {advice}"
        )


def restore_attributes(owner: object, memory: Memory) -> None:
    """Give the object the attributes that `store_attributes` has stored. An empty memory changes nothing."""
    for name, value in unpack_values(memory).items():
        object.__setattr__(owner, name, value)  # also for a frozen dataclass


def _list_attributes(owner: object) -> dict[str, Any]:
    """Methods, properties and other functions are code, which the script has."""
    found = {name: inspect.getattr_static(owner, name) for name in dir(owner) if not name.startswith(("__", "_abc_"))}
    return {
        name: getattr(owner, name)
        for name, value in found.items()
        if (inspect.ismemberdescriptor(value) and hasattr(owner, name))
        or not (inspect.isroutine(value) or inspect.isdatadescriptor(value) or inspect.isclass(value))
    }
