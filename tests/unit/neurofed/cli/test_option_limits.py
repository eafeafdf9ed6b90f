"""Each number that an option takes has two limits. A new option without them fails here."""

import click
import pytest
from click.testing import CliRunner

from neurofed.cli import cli
from neurofed.cli.lists import ListOf
from neurofed.errors import ConfigError
from neurofed.options import spec

CHECKED_BY_THE_COMMAND = {
    "--clients": ["simulate"],
    "--per-round": ["simulate"],
    "--batch": ["profile", "nmnist"],
    "--spike-rate": ["profile", "nmnist"],
    "--gradient-density": ["profile", "nmnist"],
}
CHECKED_ELSEWHERE = {
    "--rate-kbit": "neurofed.cluster.faults.limit_bandwidth",
    "--target": "neurofed.report.comparison.compare_runs",
}
HUGE = "9" * 25


def get_single_type(parameter):
    return parameter.type.single if isinstance(parameter.type, ListOf) else parameter.type


def walk(command=cli, path=()):
    for parameter in command.params:
        if isinstance(get_single_type(parameter), click.types.IntParamType | click.types.FloatParamType):
            yield " ".join((*path, parameter.opts[0])), parameter
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from walk(command.get_command(context, name), (*path, name))


def is_limited(parameter):
    if isinstance(single := get_single_type(parameter), click.IntRange | click.FloatRange):
        with pytest.raises(click.BadParameter):
            parameter.type.convert("nan", parameter, None)  # see neurofed.cli.numbers.FloatRange
        return None not in (single.min, single.max)
    is_run_option = parameter.name in spec.OPTIONS and "Range: " in parameter.help
    return is_run_option or parameter.opts[0] in {*CHECKED_BY_THE_COMMAND, *CHECKED_ELSEWHERE}


def test_each_number_of_each_command_has_limits():
    parameters = dict(walk())
    assert {"run --workers", "worker join --threads", "data split --alpha"} <= parameters.keys()
    assert [name for name, parameter in parameters.items() if not is_limited(parameter)] == []


@pytest.mark.parametrize("option", [one for one in spec.OPTIONS.values() if type(one.default) in (int, float)])
def test_a_run_refuses_absurd_numbers(option):
    defaults = {name: one.default for name, one in spec.OPTIONS.items()}
    for text in ("-1", HUGE, *(("nan", "inf") if isinstance(option.default, float) else ())):
        with pytest.raises(ConfigError, match=f"^{option.key}: expected"):
            spec.create_spec(defaults | {option.name: type(option.default)(text)}, {})


@pytest.mark.parametrize("value", ["-1", HUGE])
@pytest.mark.parametrize("option", CHECKED_BY_THE_COMMAND)
def test_the_command_refuses_absurd_numbers(option, value):
    with pytest.raises(ConfigError, match=f"^{option}: "):
        CliRunner().invoke(cli, [*CHECKED_BY_THE_COMMAND[option], option, value], catch_exceptions=False)
