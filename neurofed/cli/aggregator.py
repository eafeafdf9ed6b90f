"""Commands for a running aggregator."""

from __future__ import annotations

import contextlib
import importlib.util
import json
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from neuro_engine.extras import install_command
from neurofed import units
from neurofed.api.options import require_portable_chip
from neurofed.api.run_folder import list_runs
from neurofed.cli import numbers
from neurofed.cli.data.choice import (
    choose_demo_preset,
    choose_like_initial,
    choose_options_for_boards,
    choose_preset_for_data,
    choose_workload_of_preset,
    needs_workload,
    read_fleet_size,
)
from neurofed.cli.ignored import TLS_OPTIONS, warn_of_options, warn_of_settings
from neurofed.cli.live.follow import follow_any_run, print_connection_state
from neurofed.cli.live.reconnect import ReconnectingEvents
from neurofed.cli.options import (
    RunCommand,
    address_option,
    give_up_option,
    is_default,
    is_on_command_line,
    json_option,
    out_option,
    pop_chip,
    run_id_option,
    run_option,
    run_options,
    security_options,
    to_spec,
)
from neurofed.cli.run_file import merge_settings, run_file_argument
from neurofed.client import AggregatorClient
from neurofed.errors import ConfigError, DataError, RunNotFoundError, StorageError, UnreachableError
from neurofed.events.fold import advance
from neurofed.events.log import summarize_log, to_json_line
from neurofed.events.summary import energy_j, one_line, run_entry_to_dict
from neurofed.options.data_faults import explain_missing_data, format_data_faults, list_data_faults
from neurofed.options.model_choice import split_model_choice
from neurofed.options.own_data import list_offers, require_data_name
from neurofed.options.spec import MODEL_FILE_SUFFIX
from neurofed.scoring.best import format_score, get_score_title
from neurofed.security.options import Security
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.system.commands import adapt_commands, format_command
from neurofed.system.terminal import exit_with_reader
from neurofed.v1.control_pb2 import RUN_STATE_COMPLETED, RunEntry
from neurofed.v1.fleet_pb2 import DataOffer
from neurofed.v1.monitor_pb2 import Snapshot, WorkerEntry


@click.command(cls=RunCommand)
@run_file_argument
@address_option
@security_options
@run_options
@run_option("data")
@run_option("chip")
@run_id_option
@json_option
def submit(
    run_file: dict[str, str], address: str, security: Security, run_id: str, as_json: bool, **options: Any
) -> None:
    """Submit a run to the aggregator's queue. It starts once earlier runs have ended and its workers have joined.

    With --data, the workers' data decide the preset unless you name one. If you name no workload, they also decide
    the workload and the number of workers. Otherwise the variable NEUROFED_WORKERS replaces the default of --workers.

    RUN.TOML holds options, such as rounds = 20. Its table [settings] has the workload's settings;
    [strategy-settings], [codec-settings] and so on have the others. Flags and environment variables override the file.
    """
    options["settings"] = merge_settings(run_file, options["settings"])
    if is_default("workers"):
        options["workers"] = read_fleet_size(options["workers"])
    if options["initial"]:
        options |= _follow_initial(options, address, security)
    if needs_workload(options):
        data_name = require_data_name(options["data"])
        with AggregatorClient(address, security) as client:
            entries = client.workers()
        if not _is_offered(data_name, entries):
            raise ConfigError(f"--data: {explain_missing_data(data_name, entries)}")
        options |= choose_options_for_boards(options, entries)
    else:
        options |= choose_preset_for_data(options, lambda: _fetch_offers(address, security, options["data"]))
    options |= choose_workload_of_preset(options)
    options |= choose_demo_preset(options)
    options["chip"] = pop_chip(options)
    run_spec = to_spec(options)
    require_portable_chip(run_spec.chip)
    warn_of_settings(run_spec)
    with AggregatorClient(address, security) as client:
        queued = client.queue_run(run_spec, run_id)
        name = queued.run_id
        click.echo(json.dumps({"run_id": name}) if as_json else name)
        for announcement in queued.announcements:
            click.echo(f"warning: {adapt_commands(one_line(announcement.text))}", err=True)
        if run_spec.data:
            _warn_of_missing_data(run_spec.data, client.workers())
    if not as_json:
        target = name if is_default("address") else f"{address} {name}"
        _suggest_next_step(f"to watch the run: {format_command(f'monitor {target}')}")


def _follow_initial(options: dict[str, Any], address: str, security: Security) -> dict[str, Any]:
    """The options that the initial model decides. The data still decide the number of workers."""
    from server.models.origin import Origin, read_file_origin

    initial, counts_workers = options["initial"], needs_workload(options) and is_default("workers")
    origin = None
    if initial.endswith(MODEL_FILE_SUFFIX):
        origin = read_file_origin(Path(initial).expanduser())
    else:
        with AggregatorClient(address, security) as client, contextlib.suppress(RunNotFoundError):  # `submit` says it
            earlier = client.snapshot(split_model_choice(initial)[0]).spec
            origin = Origin(earlier.workload, earlier.preset)
    chosen: dict[str, Any] = choose_like_initial(options, origin)
    if chosen and counts_workers and (offers := _fetch_offers(address, security, options["data"])):
        chosen["workers"] = len(offers)
    return chosen


def _fetch_offers(address: str, security: Security, data_name: str) -> list[DataOffer]:
    with AggregatorClient(address, security) as client:
        return [offer for offer in list_offers(client.workers()) if offer.name == data_name]


def _suggest_next_step(step: str) -> None:
    if sys.stdout.isatty():  # scripts read these commands' output
        click.echo(f"next, {one_line(step)}", err=True)


def _is_offered(data_name: str, entries: Sequence[WorkerEntry]) -> bool:
    return any(offer.name == data_name for offer in list_offers(entries))


def _warn_of_missing_data(data_name: str, entries: Sequence[WorkerEntry]) -> None:
    if not _is_offered(data_name, entries):
        click.echo(f"warning: the run waits, because {explain_missing_data(data_name, entries)}", err=True)
        return
    for line in format_data_faults(list_data_faults(data_name, entries)):
        click.echo(f"warning: {adapt_commands(line)}", err=True)


@click.command()
@address_option
@security_options
@out_option
@json_option
def runs(address: str, security: Security, out: Path, as_json: bool) -> None:
    """List the runs of the aggregator, or with --out those of a folder, newest first.

    If no aggregator answers at the default address, it lists the folder's runs. The exit code still says that there
    is no aggregator, so that a script can wait for one.
    """
    if is_on_command_line("out") and not is_on_command_line("address"):
        warn_of_options(*TLS_OPTIONS, reason="without --address")
        _print_runs(
            _read_local_runs(out), adapt_commands(f"no runs in {out} yet: `neurofed run` trains one"), as_json=as_json
        )
        return
    warn_of_options("out", reason="with --address")
    local = list_runs(out) if is_default("address") else []
    try:
        with AggregatorClient(address, security) as client:
            entries = client.runs()
    except UnreachableError:
        if not local:
            raise
        _print_runs(_read_local_runs(out), "", as_json=as_json)
        raise UnreachableError(
            f"no aggregator answers at {address}, so these are the runs of `neurofed runs --out {out}`"
        ) from None
    _print_runs(entries, adapt_commands("no runs yet: `neurofed submit` queues one"), as_json=as_json)
    if not as_json and (others := set(local) - {entry.run_id for entry in entries}):
        click.echo(
            adapt_commands(f"{len(others)} more on this machine: `neurofed runs --out {out}` lists them"), err=True
        )


def _read_local_runs(out: Path) -> list[RunEntry]:
    from server.runs.index import make_entry

    entries = []
    for name in list_runs(out):
        try:
            snapshot = summarize_log(out / name / EVENTS_FILE)
        except (DataError, StorageError, OSError) as error:
            click.echo(f"warning: left out the run {name}: {error}", err=True)
            continue
        entries.append(make_entry(snapshot, energy_j(snapshot.rounds)))
        entries[-1].run_id = name  # other commands find a renamed run by its folder
    return sorted(entries, key=lambda entry: entry.started_unix_s, reverse=True)


def _print_runs(entries: Sequence[RunEntry], if_none: str, *, as_json: bool) -> None:
    table = [run_entry_to_dict(entry) for entry in entries]
    if as_json:
        click.echo(json.dumps(table))
        return
    for row in table:
        line = f"{row['run_id']}  {row['state']:<9}  round {row['round']}/{row['rounds']}  {row['workload']}"
        if row["score"] is not None:
            line += f"  {one_line(get_score_title(row['headline']))} {format_score(row['headline'], row['score'])}"
        if row["energy_j"] is not None:
            line += f"  {units.energy(row['energy_j'])} (modelled)"
        remarks = (row["waits"] and f"continues by itself, waits {row['waits']}", row["reason"])
        click.echo(f"{line}  {one_line('; '.join(filter(None, remarks)))}".rstrip())
    if if_none and not table:
        click.echo(if_none, err=True)


@click.command()
@click.argument("run_id")
@address_option
@security_options
def stop(run_id: str, address: str, security: Security) -> None:
    """Stop RUN_ID and keep its model. `neurofed resume` continues it."""
    with AggregatorClient(address, security) as client:
        client.stop(run_id)


@click.command()
@click.argument("run_id")
@address_option
@security_options
def pause(run_id: str, address: str, security: Security) -> None:
    """Pause RUN_ID at the end of its current round. The next run in the queue starts meanwhile."""
    with AggregatorClient(address, security) as client:
        client.pause(run_id)


@click.command()
@click.argument("run_id")
@click.option(
    "--min-workers",
    type=numbers.WORKERS,
    help="Continue with so many workers: from now on, a round needs this many updates. Default: the run's value.",
)
@address_option
@security_options
def resume(run_id: str, min_workers: int | None, address: str, security: Security) -> None:
    """Continue RUN_ID after its last saved round. The run may be paused, stopped or failed, or wait for workers."""
    with AggregatorClient(address, security) as client:
        client.resume(run_id, min_workers=min_workers or 0)


@click.command()
@click.argument("target", nargs=-1, metavar="[HOST:PORT] [RUN]")
@address_option
@security_options
@give_up_option
@click.option("--plain", is_flag=True, help="Print lines instead of the full screen.")
@json_option
def monitor(
    target: tuple[str, ...],
    address: str,
    security: Security,
    give_up_after_s: float | None,
    plain: bool,
    as_json: bool,
) -> None:
    """Watch RUN until it ends. Default: the newest run.

    With the extra `tui`, a terminal shows a full screen with keys to pause and stop the run. --plain prints lines
    instead; --json prints each event as a line of JSON. If the connection breaks, the command reconnects.
    """
    address, run_id = _split_target(target, address)
    if as_json:
        warn_of_options("plain", reason="with --json")
    exit_with_reader(0)
    with AggregatorClient(address, security) as client:
        if as_json:
            snapshot = _print_events(client, run_id, give_up_after_s)
        elif not plain and _can_use_full_screen():
            from neurofed.cli.tui.session import watch_full_screen

            snapshot = watch_full_screen(client, run_id, give_up_after_s)
        else:
            snapshot = follow_any_run(client, run_id, give_up_after_s)
    if snapshot.reason:
        click.echo(f"neurofed: {adapt_commands(one_line(snapshot.reason))}", err=True)
    elif not as_json and snapshot.state == RUN_STATE_COMPLETED:
        command = format_command(f"export {snapshot.run_id} --address {address} --model model.safetensors")
        _suggest_next_step(f"to save the model: {command}")
    sys.exit(snapshot.exit_code)


def _split_target(target: tuple[str, ...], address: str) -> tuple[str, str]:
    """Address and run of `[HOST:PORT] [RUN]`. Only an address has a colon."""
    arguments = list(target)
    if arguments and ":" in arguments[0]:
        address = arguments.pop(0)
        warn_of_options("address", reason=f"beside {address}")
    if len(arguments) > 1:
        raise click.UsageError(f"too many arguments: {' '.join(target)}; give at most HOST:PORT and one RUN")
    return address, arguments[0] if arguments else ""


def _print_events(client: AggregatorClient, run_id: str, give_up_after_s: float | None) -> Snapshot:
    snapshot = Snapshot()

    def on_rewritten() -> None:
        click.echo("neurofed: the run's event log has changed: all its events follow again", err=True)
        snapshot.Clear()

    feed = ReconnectingEvents(
        client.watch, run_id, on_lost=print_connection_state, on_rewritten=on_rewritten, give_up_after_s=give_up_after_s
    )
    for event in feed:
        snapshot = advance(snapshot, event)
        click.echo(to_json_line(event))
    return snapshot


def _can_use_full_screen() -> bool:
    if not (sys.stdin.isatty() and sys.stdout.isatty()) or os.environ.get("TERM", "dumb") == "dumb":
        return False
    if not sys.stdout.encoding.lower().startswith("utf"):  # the screen is drawn with characters of Unicode
        return False
    if importlib.util.find_spec("textual") is None:
        click.echo(f"neurofed: the full-screen monitor needs an extra: {install_command('tui')}", err=True)
        return False
    return True
