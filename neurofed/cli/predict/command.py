"""`neurofed predict`: apply a trained model to files."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import click

from neurofed.api.run_folder import events_of
from neurofed.cli.imports import uncollected
from neurofed.cli.options import json_option, out_option, security_options
from neurofed.cli.predict.output import Output
from neurofed.cli.predict.watch import arriving, versions_of, with_newest_model
from neurofed.errors import ConfigError, DataError
from neurofed.security.options import Security

if TYPE_CHECKING:
    from workloads.prediction import Prediction


@click.command()
@click.argument("files", nargs=-1, metavar="[FILE_OR_FOLDER]...", type=click.Path(path_type=Path))
@click.option("--run", "run_id", default="", metavar="RUN", help="Use the newest model of this run.")
@click.option(
    "--model",
    default="",
    type=click.Path(dir_okay=False),
    metavar="FILE",
    help="Use a model file of `neurofed export RUN --model FILE`.",
)
@click.option("--worker", default="", metavar="HOST:PORT", help="Ask a worker with --serve, at its gRPC port.")
@security_options
@click.option(
    "--watch",
    type=click.Path(path_type=Path),
    metavar="FOLDER",
    help="Also take the files that arrive in FOLDER, until Ctrl-C.",
)
@click.option("--top", type=click.IntRange(1), default=5, show_default=True, help="Number of classes to print.")
@click.option("--chip", default="", help="Chip whose time and energy are modelled. Default: that of the run.")
@click.option(
    "-o",
    "--output",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path("enlarged"),
    show_default=True,
    help="Folder for upscaled images.",
)
@click.option(
    "--attention",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="FOLDER",
    help="Write the spatial and temporal attention for each video to FOLDER. For models of tclsta.",
)
@out_option
@json_option
def predict(
    files: tuple[Path, ...],
    run_id: str,
    model: str,
    worker: str,
    security: Security,
    output: Path,
    watch: Path | None,
    attention: Path | None,
    top: int,
    chip: str,
    out: Path,
    as_json: bool,
) -> None:
    """Classify, caption or enlarge files with a trained model.

    Prints a line for each file: the best classes and their confidence, the caption, or the enlarged picture. Of
    a folder, it takes all files that the model can read. With --json, each line is a JSON object.
    """
    if not files and not watch:
        raise click.UsageError("no input: give a file, a folder, or --watch FOLDER")
    if sum(map(bool, (run_id, model, worker))) != 1:
        raise click.UsageError("give exactly one of --run RUN, --model FILE and --worker HOST:PORT")
    if worker and chip:
        raise click.UsageError("--chip cannot be used with --worker, which models its own chip: remove it")
    if worker and attention:
        raise click.UsageError("--attention cannot be used with --worker: use --run or --model")
    if watch and not watch.is_dir():
        raise ConfigError(f"--watch: there is no folder {watch}")
    from neurofed.api.predicting import found, in_folder

    known = versions_of(in_folder(watch)) if watch else {}  # files may arrive while the model is loaded
    source = _of_worker(worker, security, top) if worker else _of_model(run_id, model, out, chip, bool(attention))
    shown = Output(top, attention or output, as_json=as_json)
    paths = list(found(files, source.endings))
    known = {**known, **versions_of(paths)}
    for path in paths:
        shown.show(*source.ask(path))
    shown.show_cost()
    if watch:
        click.echo(f"waiting for files in {watch}; Ctrl-C ends", err=True)
        with suppress(KeyboardInterrupt):
            for path in source.renewing(arriving(lambda: in_folder(watch, source.endings), known)):
                if not shown.has_written(path):  # else each result would be enlarged again
                    shown.show(*source.ask(path))
    elif shown.read < len(paths):
        raise DataError(f"{len(paths) - shown.read} of {len(paths)} files could not be read")


class _Source(NamedTuple):
    """Makes predictions.

    Attributes:
        endings: endings of the files that it reads.
        ask: returns the prediction of a file, and the name of the chip.
        renewing: loads the newest model before each of some files.
    """

    endings: Collection[str]
    ask: Callable[[Path], tuple[Prediction, str]]
    renewing: Callable[[Iterable[Path]], Iterable[Path]] = iter


def _of_model(run_id: str, model: str, out: Path, chip: str, attention: bool) -> _Source:
    from neurofed.api.predicting import open_predictor

    with uncollected():
        predictor = open_predictor(run_id, model, out, chip)
    return _Source(
        predictor.reading.endings,
        lambda file: (predictor.predict(file, attention=attention), predictor.chip.name),
        lambda files: with_newest_model(files, predictor, events_of(out, run_id).parent) if run_id else files,
    )


def _of_worker(address: str, security: Security, top: int) -> _Source:
    from neurofed.cli.predict.remote import ask
    from workloads.own_data import KINDS

    return _Source(frozenset().union(*KINDS.values()), lambda file: ask(address, security, file, top))
