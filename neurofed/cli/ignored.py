"""Warnings about arguments that have no effect. They are no errors, so that scripts that pass them keep working."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import click

from neurofed.cli.options import is_on_command_line
from neurofed.errors import ConfigError
from neurofed.options.settings import key_to_field

if TYPE_CHECKING:
    from neurofed.v1.control_pb2 import RunSpec

TLS_OPTIONS = ("tls_dir", "tls_ca", "tls_cert", "tls_key", "insecure")


def warn_of_no_effect(argument: str, reason: str) -> None:
    """Print the warning. `reason` continues its sentence, such as `without --run`."""
    click.echo(f"warning: {argument} has no effect {reason}", err=True)


def warn_of_options(*names: str, reason: str) -> None:
    """Warn of those parameters of the current command that are on the command line.

    The environment and files of defaults do not count, because they serve all uses of a command.
    """
    if not (ctx := click.get_current_context(silent=True)):
        return
    for one in ctx.command.params:
        if one.name in names and is_on_command_line(one.name):
            warn_of_no_effect(max(one.opts, key=len), reason)


def warn_of_settings(run: RunSpec, *, simulated: bool = False) -> None:
    """Warn of the workload's settings that a run sets, but does not use."""
    from workloads import registry
    from workloads.traits import describe_settings

    unused = {} if simulated else dict.fromkeys(("clients", "per_round"), "outside `neurofed simulate`")
    if run.rounds and str(run.rounds) != run.settings.get("rounds"):
        unused["rounds"] = "with --rounds"
    if run.local_steps:
        unused["local_epochs"] = "with --local-steps"
    if run.data:
        divisions = ("partition", "alpha", "min_partition_size", "classes_per_worker")
        unused |= dict.fromkeys(divisions, "with --data: `neurofed data split` divides private data")
    with suppress(ConfigError):  # the checks of the run report it, and the workload may be on the aggregator only
        unused = {**describe_settings(registry.resolve_settings(run)).unused_settings, **unused}
        unread = registry.find_unread_settings(run)
        for key in sorted(run.settings):
            if reason := unread.get(key) or unused.get(key_to_field(key)):
                warn_of_no_effect(f"workload.{key}", reason)
