"""`neurofed evaluate`: score a trained model on a labelled folder, or at each site."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from neurofed.cli import numbers
from neurofed.cli.completion import complete_runs
from neurofed.cli.data.options import split_local_data_option
from neurofed.cli.ignored import TLS_OPTIONS, warn_of_options
from neurofed.cli.options import is_on_command_line, json_option, model_file_option, out_option, suggest_runs
from neurofed.cli.remote_runs import fetch_runs, remote_options
from neurofed.errors import NotEnoughWorkersError
from neurofed.options.spec import DEFAULT_PORT
from neurofed.security.options import Security
from neurofed.transport.site_records import DEFAULT_TIMEOUT_S
from neurofed.units import format_quantity

if TYPE_CHECKING:
    from neurofed.scoring.evaluation import FolderEvaluation

_MAX_ROWS = 50


@click.command()
@click.argument("folder", required=False, type=click.Path(path_type=Path))
@click.option(
    "--run",
    "run_id",
    multiple=True,
    metavar="RUN",
    shell_complete=complete_runs,
    help="Use the current model of this run; RUN@best or RUN@ROUND for another. Repeat it to compare models at the "
    "sites.",
)
@model_file_option
@click.option(
    "--data",
    default="",
    metavar="NAME[=FOLDER]",
    help="Score at each site, in place of FOLDER: on the workers that have the data NAME, or in the workers' folders "
    "in FOLDER, as after `neurofed simulate`.",
)
@click.option(
    "--timeout-s",
    type=numbers.DURATION_S,
    default=DEFAULT_TIMEOUT_S,
    show_default=True,
    help="Longest wait for the end of a round, and then for the workers' scores of each model.",
)
@click.option(
    "--html",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Also write an HTML page with the scores, and the worst mistakes as images.",
)
@out_option
@remote_options
@json_option
def evaluate(
    folder: Path | None, run_id: tuple[str, ...], model: str, data: str, as_json: bool, **options: Any
) -> None:
    """Score a trained model on the labelled examples in FOLDER, or with --data at each site.

    If FOLDER has a test split, only that is scored. A classifier gets its accuracy with a 95 % interval, its balanced
    accuracy, precision and recall by class, and the confusion matrix. Captions get CIDEr-D beside a constant caption,
    and enlarged images PSNR beside bicubic.

    With --data, each worker scores the examples that no named model was trained on, and checks its labels. No run and
    no deployed model changes.
    """
    if folder is not None and data:
        raise click.UsageError("give either FOLDER or --data, not both")
    if folder is None and not (data or options["address"]):
        raise click.UsageError("give FOLDER, or --data NAME to score at each site")
    if folder is None:
        _evaluate_sites(run_id, model, data, as_json=as_json, **options)
    else:
        warn_of_options("timeout_s", reason="without --data")
        del options["timeout_s"]
        _evaluate_folder(folder, run_id, model, as_json=as_json, **options)


def _evaluate_sites(
    runs: tuple[str, ...],
    model: str,
    data: str,
    *,
    timeout_s: float,
    html: Path | None,
    out: Path,
    address: str,
    security: Security,
    as_json: bool,
) -> None:
    if html:
        raise click.UsageError("--html shows examples, which never leave a worker: give FOLDER, or remove --html")
    if model or not runs:
        raise click.UsageError("the sites score the stored models of runs: give --run RUN, and no --model")
    name, folder = split_local_data_option(data) if "=" in data or "/" in data else (data, None)
    if folder is None:
        from neurofed.client import AggregatorClient

        warn_of_options("out", reason="with --data NAME, because the aggregator has the runs")
        with AggregatorClient(address or f"127.0.0.1:{DEFAULT_PORT}", security) as client:
            summary = client.evaluate_sites(runs, data=name, timeout_s=timeout_s)
    else:
        from neurofed.api.sites import evaluate_sites

        if is_on_command_line("address"):
            raise click.UsageError(f"--address: its workers have their own folders, so give --data {name or 'NAME'}")
        warn_of_options("timeout_s", *TLS_OPTIONS, reason="with --data NAME=FOLDER")
        summary = evaluate_sites(folder, run=runs, data=name, out=out)
    if as_json:
        click.echo(json.dumps(summary))
    else:
        from neurofed.cli.score_tables import print_sites

        print_sites(summary)
    if all(score["cause"] for site in summary["sites"] for score in site["scores"]):
        raise NotEnoughWorkersError("no site has sent a score: each row has its cause")


def _evaluate_folder(
    folder: Path,
    runs: tuple[str, ...],
    model: str,
    *,
    html: Path | None,
    out: Path,
    address: str,
    security: Security,
    as_json: bool,
) -> None:
    if len(runs) + bool(model) != 1:
        raise click.UsageError(f"give exactly one of --run RUN and --model FILE; {suggest_runs(out)}")
    if model:
        warn_of_options("out", reason="without --run, because it is the folder of the runs: --html names an HTML page")
        warn_of_options("address", *TLS_OPTIONS, reason="without --run")
    else:
        out = fetch_runs(address, security, out, runs, models=True)
    from neurofed.api import evaluating

    result = evaluating.evaluate(folder, run="".join(runs), model=model, out=out, html=html or "")
    if as_json:
        click.echo(json.dumps(result.to_json()))
    else:
        _print_result(result)
    if html:
        click.echo(f"page: {html}", err=as_json)
    elif result.mistakes and not as_json:
        click.echo("next, to see the worst results as images: add --html scores.html")


def _print_result(result: FolderEvaluation) -> None:
    from rich.text import Text

    from neurofed.cli.console import TextConsole
    from neurofed.cli.score_tables import render_classes
    from neurofed.events.summary import one_line
    from neurofed.report.lines import format_scores, format_warning
    from neurofed.report.quality import ModelQuality
    from neurofed.scoring.best import SELECTED

    console = TextConsole()

    def say(text: str, style: str = "") -> None:
        console.print(Text(one_line(text, 2000), style), soft_wrap=not console.is_terminal)

    model_line = f"model: {result.describe_model()}"
    if result.selected:
        model_line += f", {SELECTED}"
    say(model_line, "dim")
    say(f"layout: {result.layout}", "dim")
    say(f"scored: {result.scored}", "dim")
    if scores := result.scores:
        quality = ModelQuality(result.round_number, None, scores.accuracy, scores.balanced_accuracy, scores, "")
        say(f"{format_scores(quality)}, measured", "bold")
        if scores.sums.groups < scores.examples:
            groups = format_quantity(scores.sums.groups, "group")
            say(f"The interval is over {groups} of related examples, such as those of a person or a recording.", "dim")
        console.print(render_classes(scores, _MAX_ROWS))
    if result.actions:
        say(f"actions in the whole videos: {result.actions.describe()}, measured", "bold")
    if unknown := result.describe_unknown():
        say(f"unknown: {unknown}")
    if both := result.comparison:
        baseline = f"{both.baseline_title} {both.format(both.baseline)}"
        if both.shipped is not None:
            baseline += f", {both.shipped_name} model {both.format(both.shipped)}"
        say(f"{both.title} {both.format(both.score)}, {baseline}, measured", "bold")
        say(both.method, "dim")
    for warning in result.warnings:
        say(format_warning(warning), "yellow")
