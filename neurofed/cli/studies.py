"""Lets `neurofed run` and `neurofed simulate` take lists, and train one run for each combination."""

from __future__ import annotations

import functools
import importlib
import inspect
import io
import json
import shlex
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, redirect_stderr, redirect_stdout
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn

import click
from click.core import ParameterSource

from neuro_engine.nesting import parse_json
from neurofed.cli.lists import ListOf, split_setting
from neurofed.cli.local_run import RunEnd, format_out
from neurofed.cli.options import is_default, require_only_resume
from neurofed.cli.run_file import merge_settings
from neurofed.local_fleet import find_devices
from neurofed.options import spec
from neurofed.options.settings import key_to_field
from neurofed.storage.run_folder import REPORT_FILE, SIMULATION_FILE
from neurofed.system.commands import adapt_commands, format_command

if TYPE_CHECKING:
    from neurofed.api.studies.combinations import Combination
    from neurofed.api.studies.processes import Order, Outcome, Train

_OF_MACHINE: Final = ("out", "processes", "ray", "device", "listen", "http", "as_json")
"""These options do not change a run's result, so a study may continue with others."""


def for_each_combination(train: Callable[..., RunEnd]) -> Callable[..., NoReturn]:
    """Make a command of a function that trains one run, or with `only_checks` only checks it."""

    @functools.wraps(train)
    def command(**options: Any) -> NoReturn:
        lists = _collect_lists(click.get_current_context(), options)
        if any(len(values) > 1 for values in lists.values()):
            sys.exit(_train_study(lists, options))
        end = train(**_to_options({name: values[0] for name, values in lists.items()}))
        for text in filter(None, (end.report, end.next_steps)):
            click.echo(text)
        sys.exit(end.exit_code)

    return command


def _collect_lists(ctx: click.Context, options: Mapping[str, Any]) -> dict[str, Sequence[Any]]:
    """The values of each option in the order of the command line, and of each setting by `KIND.KEY`."""
    takes_list = {one.name for one in ctx.command.params if isinstance(one.type, ListOf)}
    lists = {name: value if name in takes_list and value else (value,) for name, value in options.items()}
    del lists["run_file"], lists["settings"]
    from_file: Mapping[str, str | tuple[str, ...]] = options["run_file"]
    in_flags = set(map(key_to_field, spec.parse_settings(options["settings"])))
    chosen = {kind: () if is_default(kind) else lists[kind] for kind in ("workload", "strategy")}
    for name, text in spec.parse_settings(merge_settings(from_file, options["settings"])).items():
        is_list = isinstance(from_file.get(name), tuple) and key_to_field(name) not in in_flags
        lists[name] = from_file[name] if is_list else split_setting(name, text, chosen)
    return lists


def _to_options(values: Mapping[str, Any]) -> dict[str, Any]:
    """The arguments for the function that trains one run."""
    settings = tuple(f"{name}={value}" for name, value in values.items() if "." in name)
    return {**{name: value for name, value in values.items() if "." not in name}, "settings": settings, "run_file": {}}


@dataclass(frozen=True)
class _CommandRuns:
    """Satisfies `neurofed.api.studies.conduct.Runs`. `sources` says where each option came from."""

    command_name: str
    combinations: Sequence[Combination]
    sources: Mapping[str, ParameterSource]

    def describe(self, combination: Combination) -> Mapping[str, Any]:
        defaults = {name for name, source in self.sources.items() if source is ParameterSource.DEFAULT}
        ignored = {*defaults, *_OF_MACHINE, "run_id", "seed"}
        return {key_to_field(name): str(value) for name, value in combination.values.items() if name not in ignored}

    def check(self, orders: Sequence[Order]) -> None:
        """Most runs have the same warnings, which are printed once."""
        with redirect_stderr(io.StringIO()) as printed:
            for order in orders:
                self._call(self._choose_options(order), self.sources, only_checks=True)
        for line in dict.fromkeys(printed.getvalue().splitlines()):
            click.echo(line, err=True)

    def train(self, order: Order) -> Outcome:
        from neurofed.api.studies.processes import Outcome

        options, sources = self._choose_options(order), self.sources
        if order.resumes:  # the run has its options
            sources = {name: sources[name] if name in _OF_MACHINE else ParameterSource.DEFAULT for name in sources}
            ctx = self._find_command().make_context(self.command_name, ["--resume", order.run_id])
            with ctx:
                defaults = _to_options({name: values[0] for name, values in _collect_lists(ctx, ctx.params).items()})
            options = defaults | {name: options[name] for name in (*_OF_MACHINE, "data") if name in options}
            options["baselines"] = self.combinations[order.position].values["baselines"]
        end = self._call(options, sources)
        return Outcome(end.exit_code, end.reason)

    def share(self, _folder: Path) -> AbstractContextManager[Train]:
        return nullcontext(self.train)

    def _choose_options(self, order: Order) -> dict[str, Any]:
        options = _to_options(self.combinations[order.position].values)
        options |= {"run_id": order.run_id, "device": order.devices}
        return options | ({"processes": order.processes} if "processes" in options else {})

    def _find_command(self) -> click.Command:
        command: click.Command = getattr(
            importlib.import_module(f"neurofed.cli.{self.command_name}"), self.command_name
        )
        return command

    def _call(self, options: dict[str, Any], sources: Mapping[str, ParameterSource], **more: bool) -> RunEnd:
        command = self._find_command()
        assert command.callback is not None
        with click.Context(command, info_name=self.command_name, color=True) as ctx:
            ctx.params = options
            for name, source in sources.items():
                ctx.set_parameter_source(name, source)
            end: RunEnd = inspect.unwrap(command.callback)(**options, **more)
        return end


def _train_study(lists: Mapping[str, Sequence[Any]], options: Mapping[str, Any]) -> int:
    """Returns the exit code."""
    from neurofed.api.studies.combinations import list_combinations
    from neurofed.api.studies.conduct import Machine, conduct_study
    from neurofed.api.studies.results import compare_stored_runs, write_results
    from neurofed.cli.reports import print_means

    if options["resume"]:
        require_only_resume(*_OF_MACHINE, "data", "baselines")
        raise click.UsageError("lists cannot be used with --resume: to continue a study, repeat its command")
    ctx, out, as_json = click.get_current_context(), options["out"], options["as_json"]
    sources = {name: ctx.get_parameter_source(name) or ParameterSource.DEFAULT for name in options}
    runs = _CommandRuns(str(ctx.command.name), list_combinations(lists), sources)
    # The real workers of one run share the cores already
    machine = Machine(options.get("processes", 1), find_devices(options["device"]), options.get("ray", ""))
    with redirect_stdout(sys.stderr if as_json else sys.stdout):  # Ray prints its own messages to standard output
        end = conduct_study(runs, out, options["run_id"], machine, (lambda _: None) if as_json else click.echo, _warn)
    folder = end.folder
    if as_json:
        done = filter(folder.is_done, folder.record.labels)
        click.echo(json.dumps([_read_report(out / folder.name_run(label)) for label in done]))
    if end.exit_code:
        click.echo(f"neurofed: {adapt_commands(end.describe_left())}: repeat the command to continue", err=True)
        return end.exit_code
    comparison = compare_stored_runs(out, [str(folder.path)])
    written = write_results(comparison, folder.path)
    if not as_json:
        print_means(comparison)
        click.echo(f"{folder.path} has {', '.join(path.name for path in written)}")
        compare = format_command(f"compare {shlex.quote(folder.name)}{format_out(out)} --html study.html")
        click.echo(f"next, to see each run, with any others that you add: {compare}")
    return 0


def _warn(text: str) -> None:
    click.echo(f"warning: {adapt_commands(text)}", err=True)


def _read_report(run: Path) -> dict[str, Any]:
    """As the command prints it for a single run."""
    report: dict[str, Any] = parse_json((run / REPORT_FILE).read_bytes())
    if (run / SIMULATION_FILE).exists():
        report["simulation"] = parse_json((run / SIMULATION_FILE).read_bytes()).get("outcome")
    return report
