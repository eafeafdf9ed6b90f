"""`neurofed simulate`: thousands of clients in a few processes, on this machine or on a Ray cluster."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from contextlib import redirect_stdout
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from neurofed import units
from neurofed.api.interrupts import stop_on_interrupt
from neurofed.api.local_run import prepare_local_run
from neurofed.api.participation import FRACTION_SETTING, TIMEOUTS, load_population
from neurofed.cli import numbers
from neurofed.cli.baselines import baselines_option
from neurofed.cli.ignored import warn_of_options, warn_of_settings
from neurofed.cli.lists import ListOf
from neurofed.cli.local_run import RunEnd, finish_run, split_options
from neurofed.cli.options import (
    RunCommand,
    is_default,
    json_option,
    local_run_options,
    require_only_resume,
    to_spec,
)
from neurofed.cli.run_file import run_file_argument
from neurofed.cli.studies import for_each_combination
from neurofed.errors import ConfigError, StorageError
from neurofed.events.fold import fold
from neurofed.events.preparation import describe_preparation
from neurofed.local_fleet import find_devices
from neurofed.options import spec
from neurofed.report.lines import SnapshotChanges, format_round, select_terminal_notes
from neurofed.v1.monitor_pb2 import Event, Snapshot

if TYPE_CHECKING:
    from neurofed.simulation.run import Run


@click.command(cls=RunCommand)
@run_file_argument
@click.option(
    "--clients",
    type=ListOf(click.INT),
    default=0,
    help=f"Number of clients, up to {spec.MAX_WORKERS}; replaces --workers.",
)
@click.option(
    "--per-round",
    type=ListOf(click.INT),
    default=0,
    help="Number of clients selected in each round. Default: the preset's, or all.",
)
@click.option(
    "--processes",
    type=click.IntRange(0, spec.MAX_WORKERS),
    default=0,
    help="Processes for training, which the runs of a study share. Default: one for each core.",
)
@click.option(
    "--ray",
    metavar="ADDRESS",
    default="",
    help="Train on this Ray cluster, of which this machine is a node: HOST:PORT, or auto.",
)
@click.option(
    "--population",
    type=ListOf(click.Path(path_type=Path, dir_okay=False), splits=False),
    help="TOML file with the clients' chips, links, availability and dropout rate.",
)
@click.option(
    "--deadline-s",
    type=ListOf(numbers.DURATION_S),
    default=0.0,
    help="Time limit of a task in simulated seconds; 0 for no limit.",
)
@local_run_options
@baselines_option
@json_option
@for_each_combination
def simulate(
    run_file: dict[str, str],
    clients: int,
    per_round: int,
    processes: int,
    ray: str,
    population: Path | None,
    deadline_s: float,
    out: Path,
    run_id: str,
    resume: str | None,
    device: tuple[str, ...],
    baselines: bool,
    as_json: bool,
    only_checks: bool = False,
    **options: Any,
) -> RunEnd:
    """Train with simulated clients, and write a report.

    The model is the same, bit for bit, as with `neurofed run`. The clients' time, energy and traffic are modelled.
    RUN.TOML holds options, as for `neurofed submit`.
    With --data, each client needs its own folder. Ctrl-C stops the run and keeps its model; --resume continues it.

    Options and settings take lists, as in --strategy fedavg,fedprox --seed 0,1,2. Each combination is then a run of a
    study, which ends with a table and figures. The same command continues an interrupted study.
    """
    from neurofed.system.log import configure

    if not only_checks:  # a study collects the standard error of its checks
        configure("WARNING")
    device = find_devices(device)
    if resume:
        require_only_resume("out", "processes", "ray", "device", "as_json", "data", "baselines")
        spec.require_run_id(resume)
    counts_workers = is_default("workers") and not clients
    options, chips, data_folder = split_options(options, run_file, out, resume, counts_workers=counts_workers)
    warn_of_options(*TIMEOUTS, reason="on simulated clients: --deadline-s limits their time")
    warn_of_options("join_timeout_s", reason="on simulated clients, unless the final head refit waits for a client")
    if clients and clients != options["workers"]:
        warn_of_options("workers", reason="with --clients")
    replaced = _find_replaced_settings(options, per_round, counts_workers=counts_workers)
    if not resume:
        preset_clients, preset_per_round = _get_preset_clients(options)
        if "clients" not in replaced:
            clients = preset_clients
        if "per_round" not in replaced:
            per_round = min(preset_per_round, clients or options["workers"])
    run_spec = to_spec(options if resume else _set_clients(options, clients, per_round))
    described = {} if resume else load_population(population, run_spec.workers, chips)
    local_processes = 0 if ray else processes
    from neurofed.simulation.on_ray import connection

    # Ray prints its own messages, as of a lost node, to standard output
    cluster = connection.connect("" if only_checks else ray, device)
    with redirect_stdout(sys.stderr if ray and as_json else sys.stdout), cluster:
        local_run = prepare_local_run(
            run_spec,
            chips,
            out,
            run_id=run_id,
            resume=resume,
            data_folder=data_folder,
            baselines=baselines,
            devices=device,
            simulation_processes=local_processes or 1,
        )
        for line in local_run.reading:
            click.echo(line, err=True)
        if not resume:
            warn_of_settings(local_run.spec, replaced)
        if only_checks:
            return RunEnd(0)
        from neurofed.simulation import run as simulation  # after the checks, because importing torch takes seconds

        planned = replace(local_run, per_round=per_round, deadline_s=deadline_s, population=described)
        run, plan = planned.open_simulation()
        if not as_json:
            _print_progress(run, resumed=local_run.resumed)
        with stop_on_interrupt(run.stop):
            most = (connection.count_processes if ray else simulation.most_processes)(plan.per_round, device)
            count = min(processes, local_run.spec.workers) or most
            outcome = simulation.train(
                run, plan, count, local_run.data, device, shows_progress=not as_json, on_ray=bool(ray)
            )
    snapshot = run.snapshot
    if not as_json and snapshot.exit_code != StorageError.exit_code:
        _print_summary(snapshot, outcome)
    for_baselines = 0 if local_processes == 1 else local_processes or None
    return finish_run(local_run, snapshot, device, as_json=as_json, processes=for_baselines, simulation=outcome)


def _find_replaced_settings(options: Mapping[str, Any], per_round: int, *, counts_workers: bool) -> dict[str, str]:
    """Those of the workload's settings `clients` and `per_round` that an option replaces, each with that option."""
    replaced = {} if counts_workers else {"clients": "with --clients or --workers"}
    if per_round:
        replaced["per_round"] = "with --per-round"
    elif FRACTION_SETTING in spec.parse_settings(options["settings"]):
        replaced["per_round"] = f"with {FRACTION_SETTING}"
    elif options["selection"] == spec.SELECTIONS[0] and not is_default("selection"):
        replaced["per_round"] = f"with --selection {spec.SELECTIONS[0]}"
    return replaced


def _get_preset_clients(options: Mapping[str, Any]) -> tuple[int, int]:
    """The number of clients, and of those in a round, in the settings of the workload; 0 where they name none."""
    from workloads import registry
    from workloads.traits import describe_settings

    # Only the workload's options: the others may suit only the final number of clients
    chosen = {name: option.default for name, option in spec.OPTIONS.items()}
    chosen |= {name: options[name] for name in ("workload", "preset", "data")}
    settings = spec.parse_settings(options["settings"])
    run = spec.create_spec(chosen, {key: value for key, value in settings.items() if key.startswith("workload.")})
    traits = describe_settings(registry.resolve_settings(run))
    return traits.clients, traits.per_round


def _set_clients(options: dict[str, Any], clients: int, per_round: int) -> dict[str, Any]:
    """Set the number of clients, and the selection of `per_round` of them in each round."""
    if not 0 <= clients <= spec.MAX_WORKERS:
        raise ConfigError(f"--clients: expected 1 to {spec.MAX_WORKERS}, got {clients}")
    count = options["workers"] = clients or options["workers"]
    if not per_round:
        return options
    if not 1 <= per_round <= count:
        raise ConfigError(f"--per-round: expected 1 to {count}, the number of clients, got {per_round}")
    if options["selection"] == spec.SELECTIONS[0]:
        options["selection"] = "uniform"
    options["settings"] = (*options["settings"], f"{FRACTION_SETTING}={per_round / count!r}")
    return options


def _print_progress(run: Run, *, resumed: bool) -> None:
    """From now on, print each round, and the notes on the run. Notes on single clients would be thousands."""
    snapshot, changes = run.snapshot, SnapshotChanges()
    changes.rounds(snapshot)  # those before --resume
    if not resumed:
        for note in snapshot.notes:  # those on the clients' data
            click.echo(f"neurofed: {note}", err=True)

    def follow(event: Event) -> None:
        fold(snapshot, event)
        if event.HasField("frozen_file_requested"):
            click.echo(describe_preparation(snapshot), err=True)
        if event.HasField("run_noted"):
            for note in select_terminal_notes(snapshot, [event.run_noted.text]):
                click.echo(f"neurofed: {note}", err=True)
        if event.WhichOneof("payload") in ("run_started", "sums_finished", "model_evaluated"):
            for line in changes.announcements(snapshot):
                click.echo(line, err=True)
        if event.HasField("model_evaluated"):
            for line in changes.start(snapshot):
                click.echo(line)
            for view in changes.rounds(snapshot):
                click.echo(format_round(snapshot, view))

    run.log.subscribe(follow)


def _print_summary(snapshot: Snapshot, outcome: Mapping[str, Any]) -> None:
    from neurofed.cli.score_tables import print_summary

    print_summary(snapshot)
    waited_s = outcome["waited_s_modelled"]
    waiting = f", including {units.duration(waited_s)} without enough clients" if waited_s else ""
    click.echo(f"The simulated time is {units.duration(outcome['now_s_modelled'])}{waiting} (modelled).")
    if outcome["dropped"] or outcome["left"] or outcome["late"]:
        click.echo(
            f"Of the clients, {outcome['dropped']} dropped out, {outcome['left']} left, and "
            f"{outcome['late']} were late."
        )
