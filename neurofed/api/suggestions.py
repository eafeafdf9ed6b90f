"""Finds what a user has meant by an unknown option: a setting of some part of a run, or a similar option."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Any

from neurofed.errors import find_nearest
from neurofed.options.settings import find_field

if TYPE_CHECKING:
    from workloads.base import Workload


def find_setting(name: str, workloads: Iterable[Workload[Any]]) -> str:
    """The `KIND.KEY` of the setting of this name, such as `strategy.mu`; empty if there is none."""
    for kind, keys in _list_keys(workloads).items():
        if key := find_field(name, keys):
            return f"{kind}.{key}"
    return ""


def suggest_argument(
    name: str, value: object, known: Collection[str], workloads: Collection[Workload[Any]] = ()
) -> str:
    """The end of the error for an unknown argument of a Python function, which has the arguments `known`."""
    if usual := find_field(name, known):
        return f"did you mean {usual!r}?"
    if setting := find_setting(name, workloads):
        return f"it is a setting: pass settings={{{setting!r}: {value!r:.40}}}"
    kinds = {key: kind for kind, keys in reversed(_list_keys(workloads).items()) for key in keys}
    if not (close := find_nearest(name, [*known, *kinds])):
        return "Python's help() lists the options of this function"
    if close in known:
        return f"did you mean {close!r}?"
    return f"did you mean settings={{'{kinds[close]}.{close}': {value!r:.40}}}?"


def _list_keys(workloads: Iterable[Workload[Any]]) -> dict[str, set[str]]:
    from neurofed import codecs
    from server import aggregation, privacy
    from server.rounds import selection

    defaults: dict[str, Iterable[object]] = {
        "workload": [preset for workload in workloads for preset in workload.presets.values()],
        "strategy": [family.defaults for family in aggregation.BUILT_IN.values()],
        "codec": [codecs.Settings()],
        "selection": selection.DEFAULTS.values(),
        "privacy": privacy.DEFAULTS.values(),
    }
    return {
        kind: {key for settings in each for key in getattr(settings, "__dataclass_fields__", ())}
        for kind, each in defaults.items()
    }
