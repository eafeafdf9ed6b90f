"""The options are named alike everywhere and come from the environment too."""

from __future__ import annotations

from collections.abc import Iterator

import click
import pytest

from neurofed.cli.aggregator import monitor, runs, stop, submit
from neurofed.cli.serve import join, server
from neurofed.security.options import NETWORK_VARIABLES

COMMANDS = (server, join, submit, runs, stop, monitor)


def _options(command: click.Command) -> Iterator[click.Option]:
    return (option for option in command.params if isinstance(option, click.Option))


@pytest.mark.parametrize("command", COMMANDS, ids=lambda command: str(command.name))
def test_every_command_on_the_network_takes_the_same_options(command: click.Command) -> None:
    names = {option.opts[0] for option in _options(command)}
    assert {"--tls-dir", "--tls-ca", "--tls-cert", "--tls-key", "--insecure"} <= names


def test_the_environment_speaks_for_every_option() -> None:
    names = {str(option.envvar) for command in COMMANDS for option in _options(command) if option.envvar}
    assert names == set(NETWORK_VARIABLES)
