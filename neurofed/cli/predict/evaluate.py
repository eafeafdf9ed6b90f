"""`neurofed evaluate`: score a trained model on a labelled folder."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING

import click

from neurofed.cli.ignored import warn_of_options
from neurofed.cli.options import json_option, model_options, out_option, suggest_runs
from neurofed.units import format_quantity

if TYPE_CHECKING:
    from neurofed.scoring.evaluation import FolderEvaluation

_MAX_ROWS = 50


@click.command()
@click.argument("folder", type=click.Path(path_type=Path))
@model_options
@click.option(
    "--html",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Also write an HTML page with the scores, and the worst mistakes as images.",
)
@out_option
@json_option
def evaluate(folder: Path, run_id: str, model: str, html: Path | None, out: Path, as_json: bool) -> None:
    """Score a trained model on the labelled examples in FOLDER.

    If FOLDER has a test split, only that is scored. A classifier gets its accuracy with a 95 % interval, its balanced
    accuracy, precision and recall by class, and the confusion matrix. Captions get CIDEr-D beside a constant caption,
    and enlarged images PSNR beside bicubic.
    """
    if bool(run_id) == bool(model):
        raise click.UsageError(f"give exactly one of --run RUN and --model FILE; {suggest_runs(out)}")
    if model:
        warn_of_options("out", reason="without --run, because it is the folder of the runs: --html names an HTML page")
    from neurofed.api import evaluating

    result = evaluating.evaluate(folder, run=run_id, model=model, out=out, html=html or "")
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
