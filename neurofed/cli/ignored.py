"""Warnings about arguments that have no effect. They are no errors, so that scripts that pass them keep working."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

import click

from neurofed.cli.options import is_on_command_line
from workloads.ignored_settings import ONLY_SIMULATED, find_ignored_settings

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


def warn_of_settings(run: RunSpec, unused: Mapping[str, str] = ONLY_SIMULATED) -> None:
    """Warn of the workload's settings that a run sets, but does not use. The command itself ignores `unused`."""
    for key, reason in find_ignored_settings(run, unused).items():
        warn_of_no_effect(f"workload.{key}", reason)
