"""No option and no variable of a command is lost. `e2e/test_json_keys.py` checks what the commands print."""

import re
from pathlib import Path

import click
import pytest
from support.golden_lists import check_names, read_list

from neurofed.cli import cli
from server.boards.project_files import find_project_files

ROOT = Path(__file__).resolve().parents[2]


def iter_options(context=None):
    context = context or click.Context(cli, info_name="neurofed", **cli.context_settings)
    command = context.command
    yield from ((context, option) for option in command.params if isinstance(option, click.Option))
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            yield from iter_options(click.Context(command.get_command(context, name), context, name))


def test_each_option_keeps_its_flags_and_variables():
    """Click names a variable after the function's parameter, so renaming that breaks it."""
    found = {}
    for context, option in iter_options():
        stated = [option.envvar] if isinstance(option.envvar, str) else option.envvar or []
        variables = {f"{context.auto_envvar_prefix}_{option.name.upper()}", *stated}
        found |= {f"{context.command_path} {flag}": variables for flag in (*option.opts, *option.secondary_opts)}
    check_names("variables.txt", found, "neurofed ")


@pytest.mark.slow
def test_the_source_and_compose_still_name_their_variables():
    files = [*find_project_files(ROOT).values(), *ROOT.glob("deploy/compose*.yaml"), *ROOT.glob("deploy/docker/*.sh")]
    text = "".join(path.read_text() for path in files if path.suffix in (".py", ".sh", ".yaml"))
    check_names("variables.txt", {"named": set(re.findall(r"\bNEUROFED_\w*[A-Z]\b", text))}, "named")


def test_the_keys_of_each_json_option_are_listed():
    places = [f"neurofed {place}" for place in read_list("json_keys.txt")]
    commands = {context.command_path for context, option in iter_options() if "--json" in option.opts}
    assert [command for command in commands if not any(place.startswith(f"{command} ") for place in places)] == []
