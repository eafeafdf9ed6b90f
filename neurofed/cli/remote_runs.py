"""`--address` for the commands that read a run's folder: they then work on a copy of the aggregator's run."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from pathlib import Path

import click

from neurofed.cli.ignored import TLS_OPTIONS, warn_of_options
from neurofed.cli.options import F, is_default, is_on_command_line, security_options
from neurofed.options.model_choice import split_model_choice
from neurofed.security.options import Security


def remote_options(function: F) -> F:
    """`--address` and the TLS options. The command gets `address`, which is empty by default, and `security`."""
    address = click.option(
        "--address",
        default="",
        metavar="HOST:PORT",
        help="Use the runs of this aggregator, in place of those in --out.",
    )
    return address(security_options(function))


def fetch_runs(address: str, security: Security, out: Path, runs: Sequence[str], *, models: bool) -> Path:
    """The folder that holds the runs: `out`, or with an address a temporary one, which ends with the command."""
    is_local = not is_default("out") and not is_on_command_line("address")  # as under Compose, which sets both
    if not address or is_local:
        warn_of_options(*TLS_OPTIONS, reason="without --address")
        return out
    warn_of_options("out", reason="with --address")
    from neurofed.client import AggregatorClient

    copies = Path(click.get_current_context().with_resource(tempfile.TemporaryDirectory(prefix="neurofed-")))
    with AggregatorClient(address, security) as client:
        for run in dict.fromkeys(split_model_choice(run)[0] for run in runs):
            client.fetch_run(run, copies, models=models)
    return copies
