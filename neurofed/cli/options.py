"""Options that several commands share."""

from __future__ import annotations

import functools
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar, cast

import click
from click.core import ParameterSource

from neurofed import log, spec
from neurofed.cli.data.continual import CONTINUAL_OPTIONS
from neurofed.errors import ConfigError
from neurofed.local_fleet import device_names
from neurofed.security.options import Security
from neurofed.v1.control_pb2 import RunSpec

F = TypeVar("F", bound=Callable[..., Any])


def _names(what: str, kind: str) -> str:
    """Help text of an option whose value is one of several names."""
    return f"{what}: {', '.join(spec.CHOICES[kind].names)}."


_RUN_OPTIONS = (
    click.option("--workload", default=spec.DEFAULT_WORKLOAD, show_default=True, help="Model and data to train."),
    click.option("--preset", default=spec.DEFAULT_PRESET, show_default=True, help="Named group of workload settings."),
    click.option(
        "--workers", type=int, default=spec.DEFAULT_WORKERS, show_default=True, help="Number of workers to wait for."
    ),
    click.option(
        "--min-workers",
        type=int,
        default=0,
        help="Fewest updates that a round needs. Default: more than half of the workers.",
    ),
    click.option("--rounds", type=int, default=0, help="Number of rounds. Default: the preset's."),
    click.option(
        "--seed", type=int, default=0, show_default=True, help="Random seed of data, partition and initial model."
    ),
    click.option(
        "--initial", default="", metavar="RUN", help="Start with the weights of RUN, a run in the same folder of runs."
    ),
    click.option("--codec", default=spec.CODECS[0], show_default=True, help=_names("Compression of updates", "codec")),
    click.option(
        "--strategy", default=spec.STRATEGIES[0], show_default=True, help=_names("Aggregation rule", "strategy")
    ),
    click.option(
        "--selection",
        default=spec.SELECTIONS[0],
        show_default=True,
        help=_names("Selection of workers in a round", "selection"),
    ),
    click.option(
        "--privacy", default=spec.PRIVACY[0], show_default=True, help=_names("Protection of updates", "privacy")
    ),
    click.option(
        "--trace/--no-trace",
        default=True,
        show_default=True,
        help="Count operations, and model time and energy on the chip.",
    ),
    click.option(
        "--join-timeout-s",
        type=float,
        default=spec.DEFAULT_JOIN_TIMEOUT_S,
        show_default=True,
        help="Longest wait for the workers to join, in seconds.",
    ),
    click.option(
        "--round-timeout-s",
        type=float,
        default=spec.DEFAULT_ROUND_TIMEOUT_S,
        show_default=True,
        help="Longest wait for the updates of a round, in seconds.",
    ),
    click.option(
        "--stall-timeout-s",
        type=float,
        default=spec.DEFAULT_STALL_TIMEOUT_S,
        show_default=True,
        help="Cancel a worker's task after this many seconds without progress; 0 for no limit.",
    ),
    click.option(
        "--updates",
        type=int,
        default=0,
        help="End a round after this many updates, and cancel the other tasks. Default: all.",
    ),
    click.option(
        "--buffer",
        type=int,
        default=0,
        help="End a round after this many updates; late ones count in a later round. 0: wait for all.",
    ),
    click.option(
        "--max-staleness",
        type=int,
        default=spec.DEFAULT_MAX_STALENESS,
        show_default=True,
        help="With --buffer: discard updates that are more rounds late than this.",
    ),
    *CONTINUAL_OPTIONS,
    click.option(
        "--local-steps",
        type=int,
        default=0,
        help="Training steps per worker and round. Default: whole passes over the worker's examples.",
    ),
    click.option(
        "--equal-weights", is_flag=True, help="Give all updates the same weight. Default: weight by number of examples."
    ),
    click.option("--scale-work", is_flag=True, help="Give workers with slow chips fewer training steps."),
    click.option(
        "--set",
        "settings",
        multiple=True,
        metavar="KIND.KEY=VALUE",
        help=f"Change a setting, such as workload.lr=0.01. KIND is one of {', '.join(spec.CHOICES)}; repeatable.",
    ),
)


def run_options(function: F) -> F:
    """Options of a `RunSpec`, except the chip."""
    for option in reversed(_RUN_OPTIONS):
        function = option(function)
    return function


def chips_option(function: F) -> F:
    """`--chip` of commands that start the workers themselves."""
    return click.option(
        "--chip",
        default=spec.DEFAULT_CHIP,
        show_default=True,
        help="Chip to emulate. With a list A,B,... the workers take the chips in turn.",
    )(function)


def device_option(what: str, *, several: bool = False) -> Callable[[F], F]:
    """`--device`: the CPU or GPU that does the real computation. Torch looks for it later.

    Args:
        what: what the device is used for, for the help text.
        several: whether a list of devices is allowed. The command then gets a tuple.
    """
    text = f"Device for {what}: cpu, cuda (the first GPU), cuda:N, or auto (a GPU if there is one)."

    def checked(_ctx: click.Context, _param: click.Parameter, names: str) -> str | tuple[str, ...]:
        devices = device_names(names, several=several)
        return devices if several else devices[0]

    return click.option(
        "--device",
        default="cpu",
        show_default=True,
        callback=checked,
        help=text + (" With a list A,B,... the processes take the devices in turn." if several else ""),
    )


def out_option(function: F) -> F:
    """The folder of the runs."""
    return click.option(
        "--out",
        type=click.Path(file_okay=False, path_type=Path),
        default=Path("runs"),
        show_default=True,
        help="Folder that holds the runs.",
    )(function)


def json_option(function: F) -> F:
    """Machine-readable output."""
    return click.option("--json", "as_json", is_flag=True, help="Print JSON.")(function)


def log_options(function: F) -> F:
    """Level and format of the log. Both take effect at once, so the command does not get them."""

    @functools.wraps(function)
    def logging(*arguments: Any, log_level: str, log_format: str, **options: Any) -> Any:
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
    return cast("F", level(kind(logging)))


def address_argument(function: F) -> F:
    """Address of a running aggregator."""
    default = f"127.0.0.1:{spec.DEFAULT_PORT}"
    return click.option("--address", default=default, show_default=True, help="HOST:PORT of the aggregator.")(function)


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
    settings = spec.parse_settings(options.pop("settings"))
    return spec.checked(options, settings)


def is_default(name: str) -> bool:
    """Whether a parameter of the current command has its default, because the user has set no other value."""
    return click.get_current_context().get_parameter_source(name) is ParameterSource.DEFAULT


def require_alone(*applying: str) -> None:
    """Check that `--resume` has no options beside it that would be ignored: a resumed run keeps its settings.

    Args:
        applying: names of the parameters that are allowed.

    Raises:
        ConfigError: if another option is on the command line; the message names it.
    """
    ctx = click.get_current_context()
    for one in ctx.command.params:
        given = ctx.get_parameter_source(str(one.name)) is ParameterSource.COMMANDLINE
        if given and one.name not in ("resume", *applying):
            raise ConfigError(
                f"{one.opts[0]}: cannot be used with --resume, because a resumed run keeps its settings: remove it"
            )


def split_chips(names: str) -> tuple[str, ...]:
    """Split the value of `--chip` into names of chips.

    Raises:
        ConfigError: if a name in the list is empty.
    """
    chips = tuple(name.strip() for name in names.split(","))
    if not all(chips):
        raise ConfigError(f"--chip: expected a chip or a list A,B,... of chips, got {names!r}")
    return chips
