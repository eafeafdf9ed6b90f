"""`neurofed invite`: the invitation that adds a board, or upgrades one."""

from __future__ import annotations

import json

import click

from neurofed.cli.ignored import warn_of_options
from neurofed.cli.options import address_option, json_option, security_options
from neurofed.client import AggregatorClient
from neurofed.errors import ConfigError
from neurofed.security.options import Security


@click.command()
@click.argument("name", default="")
@click.option("--data", metavar="NAME=FOLDER", multiple=True, help="Local data, with their full path on the board.")
@click.option("--extras", default="video", show_default=True, help="Some of video,events,heic; or none.")
@click.option(
    "--package", metavar="NAME", multiple=True, help="Also install this package of the aggregator's plug-ins."
)
@click.option("--serve", default="", metavar="PORT", help="Port at which the board answers predictions.")
@click.option("--camera", default="", metavar="ADDRESS|FILE", help="The board's camera, or a file with its address.")
@click.option(
    "--page", default="", metavar="PORT", help="Port of the board's page, on which you label the camera's frames."
)
@click.option("--uses", default="", metavar="N", help="Number of boards that can use the invitation. Default: 1.")
@click.option("--hours", default="", metavar="N", help="Hours until the invitation expires, at most 720. Default: 24.")
@click.option("--upgrade", is_flag=True, help="Print the invitation that upgrades installed boards, in place of NAME.")
@address_option
@security_options
@json_option
def invite(
    name: str,
    data: tuple[str, ...],
    extras: str,
    package: tuple[str, ...],
    hours: str,
    upgrade: bool,
    address: str,
    security: Security,
    as_json: bool,
    **options: str,
) -> None:
    """Print an invitation: the command that installs the worker NAME on a board.

    By default it works once, within 24 hours. With --uses, the boards are named after their hosts, and NAME only names
    the invitation. The command downloads the installer from the aggregator, checks its digest, and runs it as root.
    Further options of the installer can be added at its end. `neurofed workers` lists and withdraws invitations.
    """
    if bool(name) == upgrade:
        raise click.UsageError("give either the NAME of a new board, such as board-1, or --upgrade")
    if len(data) > 1:
        raise click.UsageError(f"--data was given {len(data)} times: give one, and add the others to the invitation")
    if upgrade:
        warn_of_options("data", "extras", *options, reason="with --upgrade")
    options["data"] = "".join(data)
    options["extra"] = "" if extras == "none" else extras
    options["hours"] = hours
    options["package"] = ",".join(package)
    given = {option: value for option, value in options.items() if value}
    with AggregatorClient(address, security) as client:
        invitation = client.invite(name, **given)
    if invitation.problem:
        raise ConfigError(invitation.problem)
    (step,) = invitation.steps
    if as_json:
        click.echo(json.dumps({"line": step.command}))
        return
    click.echo(f"{step.words}:", err=True)
    click.echo(step.command)
