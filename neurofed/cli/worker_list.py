"""`neurofed workers`: the list of workers and invitations, and their removal."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Sequence

import click

from neurofed import units
from neurofed.cli.options import address_option, json_option, security_options
from neurofed.client import AggregatorClient
from neurofed.events.summary import MAX_MESSAGE_CHARS, one_line, worker_condition, worker_state_name
from neurofed.options.data_faults import find_data_faults
from neurofed.options.own_data import format_offer, offer_to_dict
from neurofed.report.data import JsonObject
from neurofed.report.in_use import list_board_models
from neurofed.report.invitations import invitation_to_dict
from neurofed.security.options import Security
from neurofed.system.commands import adapt_commands
from neurofed.v1.monitor_pb2 import WorkerEntry, WorkerState


@click.command()
@click.option(
    "--forget",
    multiple=True,
    metavar="NAME",
    allow_from_autoenv=False,
    help="Take this disconnected worker off the list, and end its alerts. It can join again; repeatable.",
)
@click.option(
    "--remove",
    multiple=True,
    metavar="NAME",
    allow_from_autoenv=False,
    help="Revoke this worker's certificate, take it off the list, and let runs give up its classes; repeatable.",
)
@click.option(
    "--withdraw",
    multiple=True,
    metavar="NAME",
    allow_from_autoenv=False,
    help="End this invitation. Boards that have used it stay; repeatable.",
)
@click.option("--invitations", is_flag=True, help="Include the invitations with --json, and in a pipe.")
@address_option
@security_options
@json_option
def workers(
    forget: tuple[str, ...],
    remove: tuple[str, ...],
    withdraw: tuple[str, ...],
    invitations: bool,
    address: str,
    security: Security,
    as_json: bool,
) -> None:
    """List the workers that have joined the aggregator, and the open invitations.

    With --forget, --remove or --withdraw, the list is that after the change.
    """
    with AggregatorClient(address, security) as client:
        for name in forget:
            client.forget(name)
            click.echo(f"{name} is forgotten. It can join again.", err=True)
        for name in withdraw:
            click.echo(client.withdraw(name), err=True)
        for name in remove:
            click.echo(client.remove(name), err=True)
        entries = client.workers()
        invited = list(map(invitation_to_dict, client.invitations()))
    if as_json:
        click.echo(json.dumps([*map(_worker_to_dict, entries), *(invited if invitations else ())]))
        return
    is_terminal = sys.stdout.isatty()  # scripts expect one line for each worker
    if is_terminal and (entries or invited):
        click.echo(_format_row("worker", "state", "last seen", "memory", ["chip, device, version, data and address"]))
    for entry in entries:
        click.echo(_format_worker(entry))
    for invitation in invited:
        click.echo(_format_invitation(invitation), err=not (is_terminal or invitations))
    for warning in _list_warnings(entries):
        click.echo(one_line(f"warning: {warning}", 2 * MAX_MESSAGE_CHARS), err=True)
    if not entries and not invited:
        click.echo(
            adapt_commands("no workers yet: `neurofed invite` adds a board, and `neurofed worker join` starts one"),
            err=True,
        )


def _worker_to_dict(entry: WorkerEntry) -> JsonObject:
    return {
        "name": entry.name,
        "state": worker_state_name(entry.state),
        "condition": worker_condition(entry),
        "quarantined": entry.quarantined,
        "refusal": entry.refusal,
        "chip": entry.chip,
        "version": entry.version,
        "device": entry.device,
        "heartbeat_age_s": entry.heartbeat_age_s,
        "cpu_s": entry.cpu_s or None,  # only a heartbeat has these two, and a refused worker sends none
        "rss_bytes": entry.rss_bytes or None,
        "temperature_c": entry.temperature_c if entry.HasField("temperature_c") else None,
        "rested_s": entry.rested_s,
        "data": [offer_to_dict(offer) for offer in entry.data],
        "data_faults": [fault._asdict() for fault in find_data_faults(entry)],
        "models": list_board_models(entry),
        "model_problem": entry.model_problem,
        "serving_problem": entry.serving_problem,
        "frames_problem": entry.frames_problem,
        "address": entry.address,
        "last_error": entry.last_error,
        "last_error_age_s": entry.last_error_age_s if entry.last_error else None,
    }


def _format_worker(entry: WorkerEntry) -> str:
    details = [
        entry.chip,
        entry.device,
        f"neurofed {entry.version}",
        *map(format_offer, entry.data),
        *(f"predicts with {one_line(model.run_id)}@{model.round}" for model in entry.models),
        entry.address and f"at {entry.address}",
        entry.last_error and f"last error {units.duration(entry.last_error_age_s)} ago: {one_line(entry.last_error)}",
    ]
    age = f"{units.duration(entry.heartbeat_age_s)} ago"
    memory = units.data(entry.rss_bytes) if entry.rss_bytes else ""
    return _format_row(entry.name, worker_condition(entry), age, memory, details)


def _format_invitation(row: JsonObject) -> str:
    age = "" if row["contact_age_s"] is None else f"{units.duration(row['contact_age_s'])} ago"
    details = [
        "upgrades installed boards" if row["is_upgrade"] else "",
        f"{row['used']} of {row['uses']} used" if row["uses"] > 1 else "",
        f"expires in {units.duration(max(0.0, row['expires_unix_s'] - time.time()))}",
        row["data_name"],
        row["address"] and f"at {row['address']}",
        row["last_error"] and f"last error: {one_line(row['last_error'])}",
    ]
    return _format_row(row["name"], row["condition"], age, "", details)


def _format_row(name: str, state: str, age: str, memory: str, details: Sequence[str]) -> str:
    return f"{name:<20} {state:<11} {age:>13} {memory:>9}  {'  '.join(filter(None, details))}"


def _list_warnings(entries: Sequence[WorkerEntry]) -> list[str]:
    warnings = [str(fault) for entry in entries for fault in find_data_faults(entry)]
    for entry in entries:
        is_connected = entry.state != WorkerState.WORKER_STATE_LOST
        if entry.refusal:
            warnings.append(adapt_commands(f"{entry.name} {entry.refusal}"))
        if entry.model_problem:
            warnings.append(f"{entry.name} {entry.model_problem}")
        if is_connected and entry.serving_problem:
            warnings.append(f"{entry.name} cannot predict: {entry.serving_problem}")
        if is_connected and entry.frames_problem:
            warnings.append(f"{entry.name} cannot save frames: {entry.frames_problem}")
    return warnings
