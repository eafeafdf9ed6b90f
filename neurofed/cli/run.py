"""`neurofed run`: an aggregator and workers on this machine, connected by gRPC."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from neurofed.api.interrupts import stop_on_interrupt
from neurofed.api.local_run import prepare_local_run
from neurofed.cli.baselines import baselines_option
from neurofed.cli.ignored import warn_of_settings
from neurofed.cli.live.follow import follow_own_run
from neurofed.cli.local_run import RunEnd, describe_training, finish_run, split_options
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
from neurofed.local_fleet import find_devices
from neurofed.v1.monitor_pb2 import Snapshot


@click.command(cls=RunCommand)
@run_file_argument
@local_run_options
@baselines_option
@click.option("--listen", default="127.0.0.1:0", show_default=True, help="Address of the aggregator.")
@click.option(
    "--http", default="0", show_default=True, help="Port of the dashboard, or HOST:PORT, or off; 0 picks a free port."
)
@json_option
@for_each_combination
def run(
    run_file: dict[str, str],
    out: Path,
    run_id: str,
    resume: str | None,
    listen: str,
    http: str,
    device: tuple[str, ...],
    baselines: bool,
    as_json: bool,
    only_checks: bool = False,
    **options: Any,
) -> RunEnd:
    """Start an aggregator and workers on this machine, train, and write a report.

    With --data FOLDER alone, the files decide the workload, the preset and the number of workers. RUN.TOML can hold
    any of the options, as for `neurofed submit`.

    Ctrl-C stops the run, keeps its model and writes the report. --resume continues the run.

    Options and settings take lists, as in --strategy fedavg,fedprox --seed 0,1,2. Each combination is then a run of a
    study, which ends with a table and figures. The same command continues an interrupted study.
    """
    if resume:
        require_only_resume("out", "listen", "http", "device", "as_json", "data", "baselines")
    if not (as_json or only_checks):
        click.echo("preparing the run")  # loading torch and reading the data can take half a minute
    device = find_devices(device)
    options, chips, data_folder = split_options(options, run_file, out, resume, counts_workers=is_default("workers"))
    local_run = prepare_local_run(
        to_spec(options),
        chips,
        out,
        run_id=run_id,
        resume=resume,
        data_folder=data_folder,
        baselines=baselines,
        devices=device,
    )
    for line in local_run.reading:
        click.echo(line, err=True)
    if not resume:
        warn_of_settings(local_run.spec)
    if only_checks:
        return RunEnd(0)
    name, snapshot = local_run.run_id, Snapshot()
    if local_run.needs_workers:
        if not as_json:
            click.echo("starting the aggregator and the workers")
        with local_run.processes(listen, http, device) as (client, page), stop_on_interrupt(lambda: client.stop(name)):
            if page and not as_json:
                click.echo(f"dashboard: {page}")
            if not as_json:
                click.echo(describe_training(local_run.spec))
            local_run.begin(client)
            snapshot = follow_own_run(client, name, quiet=as_json)
    return finish_run(local_run, snapshot, device, as_json=as_json)
