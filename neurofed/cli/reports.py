"""Commands about finished runs: `report`, `compare` and `export`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING

import click

from neurofed.api.run_folder import find_event_log, find_model
from neurofed.cli.completion import complete_runs
from neurofed.cli.options import json_option, out_option
from neurofed.cli.remote_runs import fetch_runs, remote_options
from neurofed.errors import StorageError
from neurofed.scoring.best import get_score_title
from neurofed.security.options import Security
from neurofed.storage.run_folder import EVENTS_FILE, REPORT_PAGE

if TYPE_CHECKING:
    from rich.console import RenderableType

    from neurofed.report.data import JsonObject
    from neurofed.report.parts import Table as ReportTable

_FILE = click.Path(dir_okay=False, path_type=Path)
_MAX_RUN_COLUMNS = 4
"""More runs do not fit a terminal, so their means stand for them."""


@click.command()
@click.argument("run_id", metavar="RUN", shell_complete=complete_runs)
@out_option
@click.option(
    "--html",
    is_flag=False,
    flag_value="",
    default=None,
    metavar="[FILE]",
    help="Write the HTML page to FILE. Default: report.html in the run's folder, or with --address RUN.html.",
)
@remote_options
@json_option
def report(run_id: str, out: Path, address: str, security: Security, html: str | None, as_json: bool) -> None:
    """Rebuild the report of RUN from its event log: report.json and report.html.

    With --json or --html FILE, the run's folder may be read-only. A report merges the older rounds of a long run, but
    --json prints every round.
    """
    from neurofed.events.log import fold_log, summarize_log
    from neurofed.report import encode_html, report_data, write_report
    from neurofed.storage.files import write_atomically

    events = find_event_log(fetch_runs(address, security, out, [run_id], models=False), run_id)
    if address and not html and (html is not None or not as_json):  # the copy of the run's folder is deleted
        html = f"{run_id}.html"
    snapshot = summarize_log(events)
    try:
        write_report(events.parent, snapshot)
    except StorageError as error:
        if not html and not as_json:
            raise StorageError(f"{error}, or use --html FILE or --json") from None
    if html:
        write_atomically(Path(html), encode_html(events.parent, report_data(snapshot)))
    if as_json:
        click.echo(json.dumps(report_data(fold_log(events)), indent=1, allow_nan=False))
    else:
        click.echo(html or events.with_name(REPORT_PAGE))


@click.command()
@click.argument("runs", nargs=-1, required=True, metavar="RUN RUN...", shell_complete=complete_runs)
@out_option
@click.option("--html", type=click.Path(dir_okay=False, path_type=Path), help="Write an HTML page with charts to FILE.")
@click.option(
    "--csv",
    type=click.Path(dir_okay=False, allow_dash=True, path_type=Path),
    help="Write the means and deviations over seeds to FILE; - is the standard output.",
)
@click.option("--latex", type=_FILE, help="Write the table of the means to FILE, for LaTeX.")
@click.option(
    "--curves", type=_FILE, help="Draw the score by round, with a band over the seeds, into FILE, an SVG image."
)
@click.option("--classes", type=_FILE, help="Draw each client's examples by class into FILE, an SVG image.")
@click.option(
    "--target",
    type=float,
    help="Count the rounds until this accuracy, such as 0.8, or else this loss. Default: the best that all reached.",
)
@click.option(
    "--plot",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Draw the score against the energy and the traffic into FILE, an SVG image.",
)
@remote_options
@json_option
def compare(
    runs: tuple[str, ...],
    out: Path,
    address: str,
    security: Security,
    html: Path | None,
    csv: Path | None,
    latex: Path | None,
    curves: Path | None,
    classes: Path | None,
    target: float | None,
    plot: Path | None,
    as_json: bool,
) -> None:
    """Compare the settings, quality and cost of runs.

    RUN is the name of a run or a study in --out, or the path of its folder.
    Runs that differ only in their seed are averaged.
    """
    from neurofed.api.studies.folder import find_study

    if len(runs) < 2 and not find_study(out, runs[0]):
        raise click.UsageError(f"expected at least two runs, got {len(runs)}")
    for option, image in (("--plot", plot), ("--curves", curves), ("--classes", classes)):
        if image and image.suffix.lower() != ".svg":
            raise click.UsageError(f"{option}: expected a name that ends in .svg, got {image.name!r}")
    prints_csv = csv == Path("-")
    if prints_csv and as_json:
        raise click.UsageError("--json and --csv - both use the standard output: give --csv a file")
    from neurofed.api.studies.results import compare_stored_runs
    from neurofed.report.comparison_html import render_comparison
    from neurofed.report.seed_latex import format_latex
    from neurofed.report.seed_plot import draw_classes, draw_curves, draw_plot
    from neurofed.report.seed_tables import format_csv
    from neurofed.storage.files import write_atomically
    from neurofed.storage.modes import PUBLIC

    data = compare_stored_runs(fetch_runs(address, security, out, runs, models=False), runs, target)
    files = [(html, render_comparison), (None if prints_csv else csv, format_csv), (latex, format_latex)]
    files += [(plot, draw_plot), (curves, draw_curves), (classes, draw_classes)]
    written = {path: render(data) for path, render in files if path}
    for path, text in written.items():
        write_atomically(path, text.encode(errors="replace"), PUBLIC)
    if as_json:
        click.echo(json.dumps(data, allow_nan=False))
    elif prints_csv:
        click.echo(format_csv(data), nl=False)
    else:
        _print_comparison(data)
        for path in written:
            click.echo(path)


def print_means(data: JsonObject) -> None:
    """Print the tables of the means over seeds."""
    from neurofed.cli.console import TextConsole
    from neurofed.report.seed_tables import build_group_tables, explain_columns

    for table in build_group_tables(data):
        TextConsole().print(_render_group_table(table))
    click.echo(explain_columns(data))
    _print_remarks(data)


def _print_comparison(data: JsonObject) -> None:
    from neurofed.cli.console import TextConsole
    from neurofed.report.seed_tables import has_means

    has_many = len(data["runs"]) > _MAX_RUN_COLUMNS
    if has_many and (has_means(data) or "seed" in data["same"]):
        click.echo(f"{len(data['runs'])} runs; --html and --json show each of them.")
    else:
        TextConsole().print(render_comparison_table(data))
    if has_means(data) or (has_many and "seed" in data["same"]):
        print_means(data)
        return
    if "seed" in data["different"] and "name" in data["groups"][0]["settings"]:
        click.echo("No means: some runs have the same settings and seed. Leave these out, or name runs VARIANT-SEED.")
    _print_remarks(data)


def _print_remarks(data: JsonObject) -> None:
    from neurofed.events.summary import one_line
    from neurofed.report.seed_tables import list_group_remarks

    for remark in list_group_remarks(data):
        click.echo(one_line(remark, 1000))
    if data["cost_warning"]:
        click.echo(data["cost_warning"])


def _render_group_table(shown: ReportTable) -> RenderableType:
    from rich import box
    from rich.table import Table
    from rich.text import Text

    from neurofed.events.summary import one_line

    table = Table(box=box.SIMPLE_HEAD, pad_edge=False, padding=(0, 1, 0, 0))
    for name, kind in shown.head:
        title = Text.assemble(one_line(name), (f"\n{kind}", "dim italic"))
        table.add_column(title, justify="right" if kind else "left", overflow="fold", no_wrap=bool(kind))
    for row in shown.rows:
        table.add_row(*(Text(one_line(str(cell))) for cell in row))
    return table


def render_comparison_table(data: JsonObject) -> RenderableType:
    """A table with a column for each run. Settings that differ are highlighted.

    Args:
        data: the result of `compare_runs`.

    Returns:
        Something for `rich` to print.
    """
    from rich import box
    from rich.table import Table
    from rich.text import Text

    from neurofed.events.summary import one_line
    from neurofed.report.comparison_html import build_target_rows, build_total_rows, format_target
    from neurofed.report.seed_tables import format_setting

    runs = data["runs"]
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False, padding=(0, 1, 0, 0))
    table.add_column("")
    table.add_column("", style="dim italic")
    for run in runs:
        table.add_column(Text(one_line(run["name"])), justify="right", overflow="fold")

    def row(name: str, kind: str, cells: list[str], style: str = "") -> None:
        table.add_row(Text(one_line(name), style), Text(kind), *(Text(one_line(cell), style) for cell in cells))

    for name, values in data["different"].items():
        row(name, "differs", [format_setting(value) for value in values], "bold yellow")
    row(f"{get_score_title(data['headline'])} by round", "measured", [_render_trend(run) for run in runs], "cyan")
    for label, kind, cells in build_total_rows(data):
        row(label, kind, cells)
    if data["target"]:
        has_missed = any(run["target_round"] is None for run in runs)
        row(f"{'target:' if has_missed else 'all reached'} {format_target(data)}", "", ["" for _ in runs], "bold")
    for label, kind, cells in build_target_rows(data):
        row(f"  {label}", kind, cells)
    return table


def _render_trend(run: JsonObject) -> str:
    from neurofed.cli.live.run_tables import sparkline
    from neurofed.report.charts import filter_drawable

    return sparkline([value for _, value in filter_drawable((p["round"], p["value"]) for p in run["curve"])], 16)


@click.command()
@click.argument("run", shell_complete=complete_runs)
@out_option
@click.option(
    "--tensorboard",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="DIR",
    help="Write an event file for TensorBoard to DIR (extra `tensorboard`).",
)
@click.option(
    "--mlflow", metavar="URI_OR_DIR", help="Record the run in MLflow, at a URI or in a folder (extra `mlflow`)."
)
@click.option(
    "--jsonl", metavar="FILE", help="Write one line of JSON for each round to FILE; - is the standard output."
)
@click.option(
    "--otlp",
    metavar="URL",
    help="Send a trace of each round to an OpenTelemetry collector, such as http://HOST:4317 (extra `otel`).",
)
@click.option(
    "--model",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Write the current model to FILE, for `neurofed predict --model FILE` on any machine. FILE.onnx is for "
    "ONNX Runtime (extra `onnx`), and comes with the folder FILE-onnx, which predicts without NeuroFed. FILE.nir is "
    "for other spiking libraries and chips (extra `interop`).",
)
@click.option(
    "--check",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    metavar="FOLDER",
    help="Compare the export to ONNX with `neurofed predict` on the files in FOLDER too. Nothing of them is kept.",
)
@remote_options
def export(
    run: str,
    out: Path,
    address: str,
    security: Security,
    tensorboard: Path | None,
    mlflow: str | None,
    jsonl: str | None,
    otlp: str | None,
    model: Path | None,
    check: Path | None,
) -> None:
    """Export the model of RUN, or its metrics and traces to other tools.

    RUN@best and RUN@ROUND choose another model than the newest.
    """
    tools = (tensorboard, mlflow, jsonl, otlp)
    if all(target is None for target in (*tools, model)):
        raise click.UsageError("nothing to export: add --model, --tensorboard, --mlflow, --jsonl or --otlp")
    if check is not None and (model is None or model.suffix.lower() != ".onnx"):
        raise click.UsageError("--check compares an export to ONNX: add --model FILE.onnx, or remove --check")
    out = fetch_runs(address, security, out, [run], models=model is not None)
    if model is not None:
        _export_model(run, out, model, check)
    if any(target is not None for target in tools):
        _export_metrics(find_model(out, run)[0] / EVENTS_FILE if model else find_event_log(out, run), *tools)


def _export_model(run: str, out: Path, path: Path, check: Path | None) -> None:
    from neurofed.api import trained_model

    model = trained_model.load_from_run(run, out)
    if path.suffix.lower() == ".onnx":
        from neurofed.api.exporting import write_onnx

        click.echo(write_onnx(model, path, check=check).describe(), err=True)
    else:
        trained_model.write(model, path)
    click.echo(path)


def _export_metrics(
    events: Path, tensorboard: Path | None, mlflow: str | None, jsonl: str | None, otlp: str | None
) -> None:
    from neurofed.report import exports
    from neurofed.report.scalars import read_recorded_run
    from neurofed.storage.files import write_atomically
    from neurofed.storage.modes import PUBLIC

    found = read_recorded_run(events)
    if jsonl is not None:
        text = "".join(f"{line}\n" for line in exports.json_lines(found))
        if jsonl == "-":
            click.echo(text, nl=False)
        else:
            write_atomically(Path(jsonl), text.encode(), PUBLIC)
            click.echo(jsonl)
    if tensorboard is not None:
        click.echo(exports.to_tensorboard(found, tensorboard))
    if mlflow is not None:
        click.echo(exports.to_mlflow(found, mlflow))
    if otlp is not None:
        click.echo(f"{_send_traces(events, otlp)} spans")


def _send_traces(events: Path, endpoint: str) -> int:
    from neurofed.events.log import read_events
    from neurofed.telemetry import RoundSpans
    from neurofed.telemetry.otlp import send_spans

    rounds = RoundSpans()
    spans = [span for event in read_events(events) for span in rounds.take(event)]
    send_spans(spans, "neurofed-aggregator", endpoint)
    return len(spans)
