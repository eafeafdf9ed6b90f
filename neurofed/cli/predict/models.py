"""`neurofed models`: the stored models of a run, and the way back to an older one."""

from __future__ import annotations

import json
from pathlib import Path

import click

from neurofed.api.run_folder import find_event_log
from neurofed.cli.completion import complete_runs
from neurofed.cli.ignored import TLS_OPTIONS, warn_of_options
from neurofed.cli.options import json_option, out_option, security_options
from neurofed.errors import ConfigError, RunStateError
from neurofed.options.model_choice import BEST, ModelChoice, parse_model_choice
from neurofed.report.in_use import model_entry_to_dict
from neurofed.scoring.best import SELECTED, find_best_entry, get_score_title
from neurofed.security.options import Security
from neurofed.storage.run_folder import CHECKPOINTS_FOLDER
from neurofed.v1.control_pb2 import ModelEntry


def _parse_use(_ctx: click.Context, _param: click.Parameter, value: str | None) -> ModelChoice:
    try:
        return parse_model_choice(value, "--use")
    except ConfigError:
        raise click.BadParameter(f"expected {BEST!r} or the number of a round, got {value!r}") from None


@click.command()
@click.argument("run_id", metavar="RUN", shell_complete=complete_runs)
@out_option
@click.option("--address", default="", help="HOST:PORT of the aggregator that has the run. Default: look in --out.")
@security_options
@click.option(
    "--use",
    metavar="ROUND|best",
    callback=_parse_use,
    help="Roll back to the model of this round, or of the best one.",
)
@json_option
def models(run_id: str, out: Path, address: str, security: Security, use: ModelChoice, as_json: bool) -> None:
    """List the stored models of RUN with their scores on held-out data.

    `deployed` marks the model that the workers predict with. `current` marks the one that RUN stands for, if that is
    another.

    With --use, predictions and further rounds use the model of this round. The run must not be in a round.
    To change only the deployed model, see `neurofed use`.
    """
    if address:
        warn_of_options("out", reason="with --address")
    else:
        warn_of_options(*TLS_OPTIONS, reason="without --address")
    entries = (
        _list_remote_models(address, security, run_id, use)
        if address
        else _list_local_models(find_event_log(out, run_id), use)
    )
    rows = [model_entry_to_dict(entry) for entry in entries]
    if as_json:
        click.echo(json.dumps(rows))
        return
    from neurofed.report.tables import get_metric_formatter

    for row in rows:
        scores = (
            "  ".join(
                f"{get_score_title(name)} {get_metric_formatter(name)(value)}"
                for name, value in row["metrics"].items()
                if "/" not in name
            )
            or "no scores"
        )
        mark = f"  best, {SELECTED}" if row["best"] else ""
        if row["in_use"]:
            role = "deployed"
        elif row["current"]:
            role = "current"
        else:
            role = ""
        click.echo(f"round {row['round']:<5} {role:>8}  {scores}{mark}")
    for line in _list_comparisons(address, security, out, run_id):
        click.echo(line, err=True)
    if not rows:
        click.echo("no models yet: wait until the run has finished a round, or resume it if it has stopped", err=True)


def _list_comparisons(address: str | None, security: Security, out: Path, run_id: str) -> list[str]:
    from neurofed.client import AggregatorClient
    from neurofed.events.log import fold_log
    from neurofed.report.gain import list_gain_lines, summarize_bursts, summarize_gain

    if address:
        with AggregatorClient(address, security) as client:
            report = client.report(run_id)
    else:
        snapshot = fold_log(find_event_log(out, run_id))
        report = {"gain": summarize_gain(snapshot), "bursts": summarize_bursts(snapshot)}
    lines = list_gain_lines(report["gain"])
    if report["bursts"]:
        lines.append(
            "The workers' examples change, so a lower score need not mean a worse model. On the same examples:"
        )
    return [*lines, *(burst["text"] for burst in report["bursts"])]


def _list_remote_models(address: str, security: Security, run_id: str, use: ModelChoice) -> list[ModelEntry]:
    from neurofed.client import AggregatorClient

    with AggregatorClient(address, security) as client:
        if use is not None:
            client.use_model(run_id, use)
        return client.models(run_id)


def _list_local_models(events: Path, use: ModelChoice) -> list[ModelEntry]:
    from neurofed.events.log import EventLog, fold_log
    from server.models import versions
    from server.models.deployments import read_round_in_use
    from server.rounds.checkpoint import CheckpointStore

    store = CheckpointStore(events.parent / CHECKPOINTS_FOLDER)
    if use is not None:
        try:
            with EventLog(events) as log:  # holds the lock of the run
                chosen = find_best_entry(versions.list_versions(store, log.snapshot())) if use == BEST else use
                versions.choose_version(store, log, chosen)
        except RunStateError:
            raise RunStateError(
                f"a running aggregator has the run {events.parent.name!r} open: add its --address HOST:PORT"
            ) from None
    snapshot = fold_log(events)
    return versions.list_versions(store, snapshot, read_round_in_use(events.parent.parent, snapshot))
