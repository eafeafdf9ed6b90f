"""Finds the settings that a new run does not use. Commands, Python functions and the dashboard name the same ones."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final

from neurofed.errors import ConfigError
from neurofed.options.settings import key_to_field

if TYPE_CHECKING:
    from neurofed.v1.control_pb2 import RunSpec

ONLY_SIMULATED: Final[Mapping[str, str]] = dict.fromkeys(("clients", "per_round"), "outside `neurofed simulate`")


def find_ignored_settings(run: RunSpec, unused: Mapping[str, str], defaults: Iterable[str] = ()) -> dict[str, str]:
    """The workload's settings that a run sets but does not use, each with a reason such as `with --rounds`.

    Args:
        run: the run.
        unused: the settings that the caller ignores, with their reasons.
        defaults: the settings whose defaults the user has chosen. An option may replace them without a warning.
    """
    from workloads import registry
    from workloads.traits import describe_settings

    try:
        settings = registry.resolve_settings(run)
        unused = {**describe_settings(settings).unused_settings, **unused}
        unread = registry.find_unread_settings(run, settings)
    except ConfigError:  # the checks of the run report it, and the workload may be on the aggregator only
        return {}
    found = {name: unused[name] for name in defaults if name in unused}
    if run.rounds and str(run.rounds) != run.settings.get("rounds"):
        unused["rounds"] = "with --rounds"
    if run.local_steps:
        unused["local_epochs"] = "with --local-steps"
    if run.data:
        divisions = ("partition", "alpha", "min_partition_size", "classes_per_worker")
        unused |= dict.fromkeys(divisions, "with --data: `neurofed data split` divides local data")
    for key in sorted(run.settings):
        if reason := unread.get(key) or unused.get(key_to_field(key)):
            found[key] = reason
    return found
