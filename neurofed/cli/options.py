"""Options that several commands share."""

from __future__ import annotations

import functools
from collections.abc import Callable, Container
from pathlib import Path
from typing import Any, TypeVar, cast

import click
from click.core import ParameterSource

from neurofed.cli import numbers
from neurofed.cli.completion import RUN_OPTION_COMPLETERS, complete_runs
from neurofed.cli.lists import ListOf
from neurofed.errors import ConfigError
from neurofed.local_fleet import parse_devices
from neurofed.options import spec
from neurofed.security.options import Security
from neurofed.system import log
from neurofed.v1.control_pb2 import RunSpec

F = TypeVar("F", bound=Callable[..., Any])

_MAX_SUGGESTED_RUNS = 5
_WITH_COMMAS = ("chip", "data", "initial")
"""One value of these options may have a comma."""
_OTHER_OPTION_SECTIONS = {
    **dict.fromkeys(("settings", "out", "run_id", "resume"), spec.HelpSection.COMMON),
    **dict.fromkeys(("clients", "per_round", "processes", "population", "deadline_s"), spec.HelpSection.SIMULATION),
    **dict.fromkeys(("address", "listen", "http"), spec.HelpSection.NETWORK),
    **dict.fromkeys(("tls_dir", "tls_ca", "tls_cert", "tls_key", "insecure"), spec.HelpSection.NETWORK),
}
"""The section of options that are not in `spec.OPTIONS`. All others are in `HelpSection.MORE`."""

json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
run_id_option = click.option("--run-id", default="", help="Name of the run. Default: date and time.")
out_option = click.option(
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path("runs"),
    show_default=True,
    help="Folder that holds the runs.",
)
address_option = click.option(
    "--address", default=f"127.0.0.1:{spec.DEFAULT_PORT}", show_default=True, help="HOST:PORT of the aggregator."
)
address_file_option = click.option(
    "--address-file", type=click.Path(path_type=Path), help="File for the listening address, written when it is ready."
)
model_file_option = click.option(
    "--model",
    default="",
    type=click.Path(),
    metavar="FILE",
    help="Use a model file of `neurofed export RUN --model FILE`.",
)
give_up_option = click.option(
    "--give-up-after-s",
    type=numbers.DURATION_S,
    help="End after this many seconds without a connection. Default: never.",
)


class RunCommand(click.Command):
    """A command with the options of a run, whose help has sections."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """If an unknown option is a setting, such as `--lr` or `--mu`, the error says how to set it."""
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            from neurofed.api.suggestions import find_setting
            from workloads import registry

            if not (key := find_setting(error.option_name.lstrip("-"), registry.load_all())):
                raise
            advice = f"No such option {error.option_name!r}. It is a setting: use --set {key}=VALUE"
            raise click.UsageError(advice, ctx) from None

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the options section by section, those of `spec.OPTIONS` first."""
        sections = {name: option.section for name, option in spec.OPTIONS.items()} | _OTHER_OPTION_SECTIONS
        order = {name: position for position, name in enumerate(sections)}
        rows: dict[spec.HelpSection, list[tuple[str, str]]] = {section: [] for section in spec.HelpSection}
        for parameter in sorted(self.get_params(ctx), key=lambda one: order.get(str(one.name), len(order))):
            if isinstance(parameter, click.Option) and (row := parameter.get_help_record(ctx)):
                rows[sections.get(str(parameter.name), spec.HelpSection.MORE)].append(row)
        for section, its_rows in rows.items():
            if its_rows:
                with formatter.section(section):
                    formatter.write_dl(its_rows)


def run_option(name: str, *, takes_list: bool = False, **changes: Any) -> Callable[[F], F]:
    """One option of `spec.OPTIONS`. `changes` replace its `help`, `metavar` or `type`. A flag takes no list."""
    option = spec.OPTIONS[name]
    flag = f"--{option.key}/--no-{option.key}" if option.default is True else f"--{option.key}"
    attributes: dict[str, Any] = {"help": option.help, "metavar": option.metavar or None, **changes}
    attributes["shell_complete"] = RUN_OPTION_COMPLETERS.get(name)
    if isinstance(option.default, bool):
        attributes["is_flag"] = True
    elif option.limit and not isinstance(option.default, str):
        attributes["help"] += f" Range: {option.limit.expected.format(workers='--workers')}."
    if takes_list and not isinstance(option.default, bool):
        attributes["type"] = ListOf(click.types.convert_type(type(option.default)), splits=name not in _WITH_COMMAS)
    return click.option(flag, default=option.default, show_default=bool(option.default), **attributes)


def run_options(function: F, *, left_out: Container[str] = ("chip", "data"), takes_lists: bool = False) -> F:
    """The options of a run, except those whose form depends on the command."""
    function = click.option(
        "--set",
        "settings",
        multiple=True,
        metavar="KIND.KEY=VALUE",
        help=f"Change a setting, such as workload.lr=0.01. KIND is one of {', '.join(spec.CHOICES)}; repeatable.",
    )(function)
    for name in reversed(list(spec.OPTIONS)):
        if name not in left_out:
            function = run_option(name, takes_list=takes_lists)(function)
    return function


def local_run_options(function: F) -> F:
    """The options of commands that start the workers themselves: `run` and `simulate`."""
    options: tuple[Callable[[F], F], ...] = (
        functools.partial(run_options, left_out=("chip", "data", "seed"), takes_lists=True),
        run_option(
            "seed",
            takes_list=True,
            metavar="SEED[,SEED...]",
            help=f"{spec.OPTIONS['seed'].help} With a list such as 0,1,2, each seed gets a run, and the command "
            "prints their means.",
        ),
        run_option(
            "chip", takes_list=True, help="Chip to emulate. With a list A,B,... the workers take the chips in turn."
        ),
        run_option(
            "data",
            takes_list=True,
            metavar="[NAME=]FOLDER",
            help="Train on local data from FOLDER/worker-0, FOLDER/worker-1 and so on; see `neurofed data split`. "
            "The kind of the files decides the workload and the preset, unless you name them.",
        ),
        device_option("training and evaluation", several=True),
        out_option,
        run_id_option,
        click.option(
            "--resume",
            default=None,
            metavar="RUN",
            shell_complete=complete_runs,
            help="Continue RUN from its last checkpoint.",
        ),
    )
    for option in reversed(options):
        function = option(function)
    return function


def model_options(function: F) -> F:
    """`--run` and `--model`, which choose a trained model. The command gets `run_id` and `model`."""
    run = click.option(
        "--run",
        "run_id",
        default="",
        metavar="RUN",
        shell_complete=complete_runs,
        help="Use the current model of this run; RUN@best or RUN@ROUND for another.",
    )
    return run(model_file_option(function))


def suggest_runs(out: Path) -> str:
    """The end of an error about a missing `--run`: the newest runs of the folder."""
    from neurofed.api.run_folder import list_runs

    names = list_runs(out)[:_MAX_SUGGESTED_RUNS]
    return f"the newest runs in {out}: {', '.join(names)}" if names else f"{out} has no run: `neurofed run` trains one"


def device_option(purpose: str, *, several: bool = False) -> Callable[[F], F]:
    """`--device`: the CPU or GPU that does the real computation. Torch looks for it later.

    Args:
        purpose: what the device is used for, for the help text.
        several: whether a list of devices is allowed. The command then gets a tuple.
    """
    text = f"Device for {purpose}: cpu, cuda (the first GPU), cuda:N, or auto (a GPU if there is one)."

    def convert(_ctx: click.Context, _param: click.Parameter, names: str) -> str | tuple[str, ...]:
        devices = parse_devices(names, several=several)
        return devices if several else devices[0]

    return click.option(
        "--device",
        default="cpu",
        show_default=True,
        callback=convert,
        help=text + (" With a list A,B,... the processes take the devices in turn." if several else ""),
    )


def log_options(function: F) -> F:
    """Level and format of the log. Both take effect at once, so the command does not get them."""

    @functools.wraps(function)
    def command(*arguments: Any, log_level: str, log_format: str, **options: Any) -> Any:
        log.configure(log_level, log_format)
        return function(*arguments, **options)

    levels = click.Choice(["DEBUG", "INFO", "WARNING", "ERROR"], case_sensitive=False)
    level = click.option("--log-level", type=levels, default="INFO", show_default=True, help="Detail of the log.")
    kind = click.option(
        "--log-format",
        type=click.Choice(["text", "json"]),
        default="text",
        envvar="NEUROFED_LOG_FORMAT",
        show_default=True,
        help="Format of the log: lines of text, or a JSON object per line.",
    )
    return cast("F", level(kind(command)))


_SECURITY_OPTIONS = (
    click.option(
        "--tls-dir",
        type=click.Path(path_type=Path),
        envvar="NEUROFED_TLS_DIR",
        help="Folder with ca.crt, tls.crt and tls.key, from `neurofed provision`.",
    ),
    click.option(
        "--tls-ca",
        type=click.Path(path_type=Path),
        envvar="NEUROFED_TLS_CA",
        help="CA certificate to check the other side with.",
    ),
    click.option(
        "--tls-cert", type=click.Path(path_type=Path), envvar="NEUROFED_TLS_CERT", help="Certificate of this process."
    ),
    click.option(
        "--tls-key", type=click.Path(path_type=Path), envvar="NEUROFED_TLS_KEY", help="Private key of --tls-cert."
    ),
    click.option(
        "--insecure", is_flag=True, envvar="NEUROFED_INSECURE", help="Allow connections without TLS to other machines."
    ),
)


def security_options(function: F) -> F:
    """TLS options; the command gets them as one argument `security`."""

    @functools.wraps(function)
    def command(*, tls_dir: Path, tls_ca: Path, tls_cert: Path, tls_key: Path, insecure: bool, **options: Any) -> Any:
        return function(security=Security(tls_dir, tls_ca, tls_cert, tls_key, insecure), **options)

    for option in reversed(_SECURITY_OPTIONS):
        command = option(command)
    return cast(F, command)


def to_spec(options: dict[str, Any]) -> RunSpec:
    """Make and check a `RunSpec` from the options of `run_options`.

    Raises:
        ConfigError: if an option is wrong; the message names it.
    """
    from workloads import registry

    settings = spec.parse_settings(options.pop("settings"))
    run = spec.create_spec(options, settings)
    if click.get_current_context(silent=True) and is_default("codec"):
        registry.set_default_codecs(run)
    return run


def is_default(name: str) -> bool:
    """Whether a parameter of the current command has its default, because the user has set no other value."""
    return click.get_current_context().get_parameter_source(name) is ParameterSource.DEFAULT


def is_on_command_line(name: str) -> bool:
    """Whether a parameter of the current command was typed, and is not from the environment or a file."""
    return click.get_current_context().get_parameter_source(name) is ParameterSource.COMMANDLINE


def require_only_resume(*applying: str) -> None:
    """Check that `--resume` has no options beside it that would be ignored: a resumed run keeps its settings.

    Args:
        applying: names of the parameters that are allowed.

    Raises:
        ConfigError: if another option is on the command line; the message names it.
    """
    for one in click.get_current_context().command.params:
        if is_on_command_line(str(one.name)) and one.name not in ("resume", *applying):
            raise ConfigError(
                f"{one.opts[0]}: cannot be used with --resume, because a resumed run keeps its settings: remove it"
            )


def pop_chip(options: dict[str, Any]) -> str:
    """Take `--chip` out of a run's options. If the user has not set it, it is the preset's chip."""
    from workloads import registry

    chip: str = options.pop("chip")
    return registry.find_default_chip(options["workload"], options["preset"]) if is_default("chip") else chip


def split_chips(names: str) -> tuple[str, ...]:
    """Split the value of `--chip` into names of chips.

    Raises:
        ConfigError: if a name in the list is empty.
    """
    chips = tuple(name.strip() for name in names.split(","))
    if not all(chips):
        raise ConfigError(f"--chip: expected a chip or a list A,B,... of chips, got {names!r}")
    return chips
