"""The command line. It starts quickly because each command imports torch and flwr only when it runs."""

from __future__ import annotations

import atexit
import gc
import importlib
import os
import sys
from pathlib import Path
from typing import Any

import click

from neurofed.cli.defaults import as_default
from neurofed.errors import ConfigError, NeuroFedError, UnknownNameError, nearest
from neurofed.siblings import NAMES, claim
from neurofed.storage.text_files import read_toml

_COMMANDS: dict[str, tuple[str, str]] = {
    "run": ("neurofed.cli.run:run", "Train on this machine, with an aggregator and workers."),
    "server": ("neurofed.cli.serve:server", "Start an aggregator."),
    "worker": ("neurofed.cli.serve:worker", "Start a worker: worker join HOST:PORT."),
    "simulate": ("neurofed.cli.simulate:simulate", "Train with thousands of simulated clients on this machine."),
    "relay": ("neurofed.cli.relay:relay", "Start an aggregator that joins another aggregator as a worker."),
    "estimate": ("neurofed.cli.estimate:estimate", "Model what a run will cost before it starts."),
    "submit": ("neurofed.cli.aggregator:submit", "Submit a run to an aggregator."),
    "runs": ("neurofed.cli.aggregator:runs", "List an aggregator's runs."),
    "stop": ("neurofed.cli.aggregator:stop", "Stop a run and keep its model."),
    "pause": ("neurofed.cli.aggregator:pause", "Pause a run at the end of its current round."),
    "resume": ("neurofed.cli.aggregator:resume", "Continue a paused, stopped or failed run."),
    "monitor": ("neurofed.cli.aggregator:monitor", "Watch a run."),
    "workers": ("neurofed.cli.aggregator:workers", "List the workers that have joined an aggregator."),
    "data": ("neurofed.cli.data.commands:data", "Check a folder of examples, or split it between workers."),
    "provision": ("neurofed.cli.provision:provision", "Create certificates and join tokens for a federation."),
    "report": ("neurofed.cli.reports:report", "Rebuild the report of a run from its event log."),
    "compare": ("neurofed.cli.reports:compare", "Compare runs: settings, quality and cost."),
    "export": ("neurofed.cli.reports:export", "Export a run's model, or its figures to other tools."),
    "predict": (
        "neurofed.cli.predict.command:predict",
        "Classify pictures, clips or recordings with the model of a run.",
    ),
    "models": ("neurofed.cli.predict.models:models", "List the models of a run, or go back to an older one."),
    "caption": ("neurofed.cli.apply:caption", "Caption a video with the model of a run."),
    "interpolate": ("neurofed.cli.apply:interpolate", "Enlarge an image without a trained model."),
    "upscale": ("neurofed.cli.predict.upscale:upscale", "Enlarge images with a spiking network."),
    "init": ("neurofed.cli.init:init", "Create a project with your own workload, chip and run file."),
    "workloads": ("neurofed.cli.catalogue:workloads", "List the installed workloads and their presets."),
    "cluster": ("neurofed.cli.cluster:cluster", "Run a federation in containers, and test faults."),
    "doctor": ("neurofed.cli.doctor:doctor", "Check this machine and the connection to an aggregator."),
    "profile": ("neurofed.cli.hardware.commands:profile", "Model the time and energy of training a network on a chip."),
    "sweep": (
        "neurofed.cli.hardware.commands:sweep",
        "Vary a chip's parameters, and find the best in time and energy.",
    ),
    "claims": (
        "neurofed.cli.hardware.commands:claims",
        "Compare modelled figures with the claims of arXiv:2412.05302.",
    ),
    "chips": ("neurofed.cli.catalogue:chips", "List the emulated chips, or show or check one."),
    "bench": ("neurofed.cli.bench:bench", "Run the benchmarks of a source checkout."),
}
"""Module and help text of each command. Thanks to the text, `neurofed --help` imports no command."""


class _LazyGroup(click.Group):
    """Imports a command only when it is called."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(_COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in _COMMANDS:
            return None
        module, _, attribute = _COMMANDS[cmd_name][0].partition(":")
        command = getattr(importlib.import_module(module), attribute)
        return command if isinstance(command, click.Command) else None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args and args[0] not in _COMMANDS:
            raise click.UsageError(f"unknown command {args[0]!r}: {nearest(args[0], _COMMANDS)}", ctx)
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            formatter.write_dl([(name, text) for name, (_, text) in _COMMANDS.items()])


def _load_config(ctx: click.Context, _: click.Parameter, path: Path | None) -> Path | None:
    """Use the file's values as defaults. Order of priority: flags, environment, this file, built-in defaults."""
    if path is not None:
        ctx.default_map = _by_parameter(ctx, read_toml(path), f"--config {path}")
    return path


def _by_parameter(ctx: click.Context, table: dict[str, Any], where: str) -> dict[str, Any]:
    """The table of a command and its subcommands, with parameter names in place of option names."""
    command = ctx.command
    subcommands = command.list_commands(ctx) if isinstance(command, click.Group) else []
    options = {
        word.lstrip("-").replace("_", "-"): one for one in command.params if one.expose_value for word in one.opts
    }
    found: dict[str, Any] = {}
    for key, value in table.items():
        name = key.replace("_", "-")
        if isinstance(command, click.Group) and (subcommand := command.get_command(ctx, name)):
            if not isinstance(value, dict):
                raise ConfigError(f"{where}: expected a table [{name}] of OPTION = VALUE, got {value!r}")
            found[name] = _by_parameter(click.Context(subcommand), value, f"{where}: [{name}]")
        elif name in options:
            found[str(options[name].name)] = as_default(options[name], value, f"{where}: {key}")
        else:
            raise UnknownNameError(f"{where}: unknown option {key!r}: {nearest(name, [*subcommands, *options])}")
    return found


def _print_version(ctx: click.Context) -> None:
    from neurofed.revision import version

    click.echo(f"neurofed, version {version()}")
    ctx.exit()


@click.group(
    cls=_LazyGroup,
    context_settings={"auto_envvar_prefix": "NEUROFED", "help_option_names": ["-h", "--help"]},
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=lambda ctx, _, given: _print_version(ctx) if given else None,
    help="Show the version and its commit.",
)
@click.option(
    "--config",
    type=click.Path(path_type=Path),
    callback=_load_config,
    expose_value=False,
    is_eager=True,
    help="TOML file of default options, with one table for each command.",
)
def cli() -> None:
    """Train spiking neural networks by federated learning, and model their cost on neuromorphic chips."""


def set_environment() -> None:
    """Set environment variables that libraries read on import, unless the user has set them."""
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")  # NeuroFed reports failed calls itself
    os.environ.setdefault("OMP_WAIT_POLICY", "passive")  # else torch's idle threads use CPU time
    # To ask whether there is a GPU would start CUDA, which does not work in forks of this process
    os.environ.setdefault("PYTORCH_NVML_BASED_CUDA_CHECK", "1")


def main() -> None:
    """Run the command line. A `NeuroFedError` becomes one line on standard error and its exit code."""
    set_environment()
    # With torch loaded, the last garbage collection would take a second. Without it, Triton prints a report of leaks.
    atexit.register(lambda: gc.unfreeze() if "triton" in sys.modules else gc.freeze())
    try:
        claim(*NAMES)
        cli(standalone_mode=False)
    except NeuroFedError as error:
        click.echo(f"neurofed: {error}", err=True)
        sys.exit(error.exit_code)
    except click.exceptions.Exit as end:
        sys.exit(end.exit_code)
    except click.ClickException as error:
        error.show()
        sys.exit(error.exit_code)
    except (click.Abort, KeyboardInterrupt):
        click.echo("interrupted", err=True)
        sys.exit(130)
