"""The command line. It starts quickly because each command imports torch and flwr only when it runs."""

from __future__ import annotations

import atexit
import gc
import importlib
import io
import os
import sys
from pathlib import Path
from typing import Any

import click
from click.shell_completion import CompletionItem

from neurofed.cli.defaults import convert_to_default
from neurofed.cli.examples import format_examples
from neurofed.errors import ConfigError, NeuroFedError, UnfitError, UnknownNameError, nearest
from neurofed.storage.text_files import read_toml
from neurofed.system.commands import adapt_commands, explain_missing_file
from neurofed.system.siblings import SIBLING_PACKAGES, import_siblings
from neurofed.system.terminal import protect_streams

_COMMAND_SECTIONS: dict[str, dict[str, tuple[str, str]]] = {
    "Begin on this machine": {
        "run": ("neurofed.cli.run", "Train on this machine, with an aggregator and workers."),
        "data": ("neurofed.cli.data.commands", "Check a folder of examples, or partition it among workers."),
        "predict": ("neurofed.cli.predict.command", "Classify images, videos, event recordings or a camera's stream."),
        "upscale": ("neurofed.cli.predict.upscale", "Upscale images with a spiking network."),
        "evaluate": ("neurofed.cli.predict.evaluate", "Score a trained model on a labelled folder."),
        "workloads": ("neurofed.cli.catalogue", "List the workloads and presets, or explain the settings of one."),
        "doctor": ("neurofed.cli.doctor", "Check this machine and the connection to an aggregator."),
    },
    "Launch a federation": {
        "server": ("neurofed.cli.serve", "Start an aggregator."),
        "submit": ("neurofed.cli.aggregator", "Submit a run to an aggregator."),
        "pause": ("neurofed.cli.aggregator", "Pause a run at the end of its current round."),
        "resume": ("neurofed.cli.aggregator", "Continue a paused, stopped or failed run."),
        "stop": ("neurofed.cli.aggregator", "Stop a run and keep its model."),
    },
    "Run a worker on an edge board": {
        "invite": ("neurofed.cli.invite", "Print an invitation, which adds or upgrades a board."),
        "worker": ("neurofed.cli.serve", "Start a worker: worker join HOST:PORT."),
        "provision": ("neurofed.cli.provision", "Create certificates and join tokens for a federation."),
        "use": ("neurofed.cli.predict.use", "Show, choose or pin the model that is deployed on the workers."),
    },
    "Monitor the aggregator": {
        "monitor": ("neurofed.cli.aggregator", "Watch a run in the terminal."),
        "workers": ("neurofed.cli.worker_list", "List the workers and invitations, or remove one."),
        "runs": ("neurofed.cli.aggregator", "List the runs of an aggregator, or of this machine."),
    },
    "Results and chips": {
        "report": ("neurofed.cli.reports", "Rebuild the report of a run from its event log."),
        "compare": ("neurofed.cli.reports", "Compare runs: settings, quality and cost."),
        "models": ("neurofed.cli.predict.models", "List the models of a run, or roll back to an older one."),
        "export": ("neurofed.cli.reports", "Export a run's model, or its metrics to other tools."),
        "profile": ("neurofed.cli.hardware.commands", "Model the time and energy of training a network on a chip."),
        "chips": ("neurofed.cli.catalogue", "List the emulated chips, or show or check one."),
    },
    "Advanced": {
        "simulate": ("neurofed.cli.simulate", "Train with thousands of simulated clients."),
        "estimate": ("neurofed.cli.estimate", "Estimate the cost of a run before it starts."),
        "init": ("neurofed.cli.init", "Create a project with your own workload, chip and run file."),
        "caption": ("neurofed.cli.predict.caption", "Caption a video with the model of a run."),
        "interpolate": ("neurofed.cli.predict.upscale", "Fill in a subsampled image; for photos, use upscale."),
        "relay": ("neurofed.cli.relay", "Start an aggregator that joins another aggregator as a worker."),
        "cluster": ("neurofed.cli.cluster", "Run a federation in containers, and test faults."),
        "sweep": ("neurofed.cli.hardware.commands", "Search a chip's parameters for the best time and energy."),
        "claims": ("neurofed.cli.hardware.commands", "Compare modelled figures with those of arXiv:2412.05302."),
        "bench": ("neurofed.cli.bench", "Run the benchmarks of a source checkout."),
    },
}
"""Module and help text of each command, by section. Thanks to the text, `neurofed --help` imports no command."""
_COMMANDS = {name: module for commands in _COMMAND_SECTIONS.values() for name, (module, _) in commands.items()}
_GUESSES = {"train": "`neurofed run` trains a model", "help": "use `neurofed --help`, or `neurofed COMMAND --help`"}
"""Commands of other tools."""


class _LazyGroup(click.Group):
    """Imports a command only when it is called."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(_COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in _COMMANDS:
            return None
        command = getattr(importlib.import_module(_COMMANDS[cmd_name]), cmd_name)
        if not isinstance(command, click.Command):
            return None
        command.epilog = format_examples(cmd_name)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args and args[0] not in _COMMANDS and not ctx.resilient_parsing:
            advice = _GUESSES.get(args[0]) or nearest(args[0], _COMMANDS)
            raise click.UsageError(f"unknown command {args[0]!r}: {advice}", ctx)
        return super().resolve_command(ctx, args)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """As that of click, which would import the commands."""
        texts = {name: text for commands in _COMMAND_SECTIONS.values() for name, (_, text) in commands.items()}
        found = [CompletionItem(name, help=text) for name, text in texts.items() if name.startswith(incomplete)]
        return found + click.Command.shell_complete(self, ctx, incomplete)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, _COMMANDS))
        for title, commands in _COMMAND_SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), text) for name, (_, text) in commands.items()])


def _load_config(ctx: click.Context, _: click.Parameter, path: Path | None) -> Path | None:
    """Use the file's values as defaults. Order of priority: flags, environment, this file, built-in defaults."""
    if path is not None:
        ctx.default_map = _parse_config_table(ctx, read_toml(path), f"--config {path}")
    return path


def _parse_config_table(ctx: click.Context, table: dict[str, Any], where: str) -> dict[str, Any]:
    """The table of a command and its subcommands, with parameter names in place of option names."""
    command = ctx.command
    subcommands = command.list_commands(ctx) if isinstance(command, click.Group) else []
    options = {
        flag.lstrip("-").replace("_", "-"): one for one in command.params if one.expose_value for flag in one.opts
    }
    found: dict[str, Any] = {}
    for key, value in table.items():
        name = key.replace("_", "-")
        if isinstance(command, click.Group) and (subcommand := command.get_command(ctx, name)):
            if not isinstance(value, dict):
                raise ConfigError(
                    f"{where}: {name!r} is a command and cannot be set to {value!r}: write its options in a table "
                    f"[{name}]"
                )
            found[name] = _parse_config_table(click.Context(subcommand), value, f"{where}: [{name}]")
        elif name in options:
            found[str(options[name].name)] = convert_to_default(options[name], value, f"{where}: {key}")
        else:
            raise UnknownNameError(f"{where}: unknown option {key!r}: {nearest(name, [*subcommands, *options])}")
    return found


def _print_version(ctx: click.Context) -> None:
    from neurofed.revision import version

    click.echo(f"neurofed, version {version()}")
    ctx.exit()


@click.group(
    cls=_LazyGroup,
    epilog="\b\nBegin with `neurofed run`. To complete names with Tab (zsh: zsh_source):\n"
    '  eval "$(_NEUROFED_COMPLETE=bash_source neurofed)"',
    # Without `color`, click would remove from a name what looks like a colour code. The streams escape it instead.
    context_settings={"auto_envvar_prefix": "NEUROFED", "help_option_names": ["-h", "--help"], "color": True},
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
    # NumPy, SciPy and OpenCV would each start a thread for each CPU of the host. A fork has no copy of these threads
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    # To ask whether there is a GPU would start CUDA, which does not work in forks of this process
    os.environ.setdefault("PYTORCH_NVML_BASED_CUDA_CHECK", "1")


def main() -> None:
    """Run the command line. A `NeuroFedError` becomes one line on standard error and its exit code."""
    set_environment()
    protect_streams()
    # With torch loaded, the last garbage collection would take a second. Without it, Triton prints a report of leaks.
    atexit.register(lambda: gc.unfreeze() if "triton" in sys.modules else gc.freeze())
    try:
        import_siblings(*SIBLING_PACKAGES)
        cli(standalone_mode=False)
    except NeuroFedError as error:
        click.echo(f"neurofed: {explain_missing_file(adapt_commands(str(error)))}", err=True, color=True)
        sys.exit(error.exit_code)
    except UnicodeEncodeError as error:
        if error.object not in "\0".join(sys.argv):  # names and settings travel as UTF-8, and an argument may not be
            raise
        click.echo(f"neurofed: {error.object} is not UTF-8 text: use another name", err=True, color=True)
        sys.exit(ConfigError.exit_code)
    except click.exceptions.Exit as end:
        sys.exit(end.exit_code)
    except click.ClickException as error:
        if type(error) is click.BadParameter:
            error.ctx = None  # the message has the valid values, so the lines of usage would add nothing
        error.show(shown := io.StringIO())
        click.echo(explain_missing_file(adapt_commands(shown.getvalue().rstrip())), err=True, color=True)
        sys.exit(error.exit_code)
    except (click.Abort, KeyboardInterrupt):
        click.echo("interrupted", err=True)
        sys.exit(130)
    except (MemoryError, OSError, RuntimeError) as error:
        from neurofed.system.memory import is_shortage

        if not is_shortage(error):
            raise
        click.echo("neurofed: out of memory: use smaller files, sizes or batches, or allow more memory", err=True)
        sys.exit(UnfitError.exit_code)
