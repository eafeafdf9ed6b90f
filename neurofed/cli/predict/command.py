"""`neurofed predict`: apply a trained model to files or a camera."""

from __future__ import annotations

import itertools
import json
import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import click

from neurofed import units
from neurofed.api import predicting
from neurofed.api.predicting import ENLARGED_FOLDER, expand_paths, find_free_path, list_files
from neurofed.cli import numbers
from neurofed.cli.ignored import TLS_OPTIONS, warn_of_options
from neurofed.cli.imports import pause_garbage_collection
from neurofed.cli.options import json_option, model_options, out_option, security_options, suggest_runs
from neurofed.cli.predict.camera_options import camera_options, find_camera, refuse_addresses
from neurofed.cli.predict.timeline import format_picture_suffix, print_timeline, window_option
from neurofed.cli.predict.watch import FileVersions, RunFollower, read_file_versions, watch_files
from neurofed.errors import ConfigError, DataError
from neurofed.security.options import Security
from neurofed.storage.files import write_atomically
from neurofed.system.commands import adapt_commands, explain_missing_file
from neurofed.system.progress import show_share_done
from neurofed.system.terminal import escape_line, exit_with_reader
from workloads.readers.answers import DEFAULT_TOP, format_answer, format_line

if TYPE_CHECKING:
    from workloads.prediction import Prediction
    from workloads.prediction.predictor import Predictor

_NAMED_FOLDERS = 2
_MAX_PART_BYTES = 48


@click.command()
@click.argument("files", nargs=-1, metavar="[FILE_OR_FOLDER]... | CAMERA", type=click.Path())
@model_options
@click.option(
    "--worker",
    default="",
    metavar="HOST:PORT",
    help="Ask a worker with --serve, at its gRPC port. --model then names one of its models, by data or by run.",
)
@security_options
@click.option(
    "--watch",
    type=click.Path(),
    callback=refuse_addresses,
    metavar="FOLDER",
    help="Also take the files that arrive in FOLDER, until Ctrl-C.",
)
@click.option("--top", type=numbers.COUNT, default=DEFAULT_TOP, show_default=True, help="Number of classes to print.")
@window_option
@click.option("--chip", default="", help="Chip whose time and energy are modelled. Default: that of the run.")
@click.option(
    "-o",
    "--output",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path(ENLARGED_FOLDER),
    show_default=True,
    help="Folder for upscaled images and videos.",
)
@click.option(
    "--attention",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="FOLDER",
    help="Write an image of what the model sees in each video or window to FOLDER. It needs a model of the workload "
    "videos.",
)
@camera_options
@out_option
@json_option
def predict(
    files: tuple[str, ...],
    run_id: str,
    model: str,
    worker: str,
    security: Security,
    output: Path,
    watch: str | None,
    attention: Path | None,
    top: int,
    window_s: float | None,
    chip: str,
    camera_file: str | None,
    every_s: float | None,
    keep: Path | None,
    keep_max: int,
    keep_below: float,
    out: Path,
    as_json: bool,
) -> None:
    """Classify, caption or upscale files with a trained model.

    Prints a line for each file: the best classes and their confidence, the caption, or the upscaled file. Of
    a folder, it takes all files that the model can read. With --json, each line is a JSON object.

    A long video gets a timeline: a line for each stretch with the same answer, or with --json for each window.

    CAMERA is rtsp://USER:PASSWORD@HOST:PORT/PATH, the same with http://, or /dev/video0. It gets a line for each
    change of the answer, or with --json for each answer, until Ctrl-C.
    """
    exit_with_reader("neurofed: predict has stopped, because its output was closed")
    camera = find_camera(files, camera_file)
    if not files and not watch and not camera:
        raise click.UsageError("no input: give a file, a folder, a camera, or --watch FOLDER")
    if (sources := sum(map(bool, (run_id, worker or model)))) > 1 or not (sources or (camera and keep)):
        raise click.UsageError(
            f"give exactly one of --run RUN, --model FILE and --worker HOST:PORT; {suggest_runs(out)}"
        )
    if not run_id:
        warn_of_options("out", reason="without --run, because it is the folder of the runs: -o is that of images")
    if not sources:
        warn_of_options("chip", "top", "keep_below", reason="without a model")
    if attention:
        warn_of_options("output", reason="with --attention, whose folder gets the images")
    if worker:
        _refuse_local_options(chip, attention, None if camera else window_s)
    else:
        warn_of_options(*TLS_OPTIONS, reason="without --worker")
    if camera:
        from neurofed.cli.predict.camera import CameraOptions, CameraWatcher
        from neurofed.cli.predict.camera_models import LocalModel, WorkerModel

        options = CameraOptions(window_s, every_s, keep, keep_max, keep_below, top, as_json)
        local = LocalModel(run_id, model, out, chip) if (run_id or model) and not worker else None
        CameraWatcher(camera, WorkerModel(worker, security, top, model) if worker else local, options).run()
        return
    folder = Path(watch) if watch else None
    if folder and not folder.is_dir():
        raise ConfigError(f"--watch: there is no folder {folder}")
    known = read_file_versions(list_files(folder)) if folder else {}  # files may arrive while the model is loaded
    source = (
        _make_remote_source(worker, security, top, model, has_folders=bool(folder) or any(map(os.path.isdir, files)))
        if worker
        else _make_local_source(run_id, model, out, chip, window_s, bool(attention), output)
    )
    printer = PredictionPrinter(top, attention or output, as_json=as_json)
    _predict_files(map(Path, files), folder, known, source, printer)


def _predict_files(
    files: Iterable[Path],
    watch: Path | None,
    known: FileVersions,
    source: _PredictionSource,
    printer: PredictionPrinter,
) -> None:
    """Print the predictions of the files, and then of those in `watch` that are not `known`."""
    from workloads.prediction.endings import takes_ending

    paths = list(expand_paths(files, source.endings))
    known = {**known, **read_file_versions(paths)}
    for predictions, chip in source.predict(paths):
        printer.show(predictions, chip)
    printer.show_cost()
    if watch:
        click.echo(f"waiting for files in {watch}; Ctrl-C ends", err=True)
        with suppress(KeyboardInterrupt):
            for path in source.reload_before_each(watch_files(watch, known)):
                if printer.has_written(path):  # else each result would be enlarged again
                    continue
                if takes_ending(source.endings, path.suffix.lower()):
                    printer.show(*next(source.predict([path])))
                else:
                    click.echo(escape_line(f"{path}: left out: the model does not read such files"), err=True)
    elif printer.failed:
        raise DataError(f"{printer.failed} of {len(paths)} files could not be read")


def _refuse_local_options(chip: str, attention: Path | None, window_s: float | None) -> None:
    if chip:
        raise click.UsageError("--chip cannot be used with --worker, which models its own chip: remove it")
    if attention:
        raise click.UsageError("--attention cannot be used with --worker: use --run or --model")
    if window_s:
        raise click.UsageError("--window cannot be used with --worker, which reads whole files: use --run or --model")


def _warn_of_unused_options(prediction: Prediction) -> None:
    """Only an answer shows what kind of model a worker has."""
    if not prediction.scores:
        warn_of_options("top", reason="on a model without classes")
    if not (prediction.png or prediction.enlarged_video):
        warn_of_options("output", reason="on a model that writes no images: --json prints answers for a file")


def _name_picture(prediction: Prediction) -> str:
    """The name of an image without its ending. A classifier's has the file's folders, such as class and person."""
    suffix = format_picture_suffix(prediction)
    if not prediction.scores:
        return prediction.file.stem + suffix
    folders = [name for name in prediction.file.parent.parts[-_NAMED_FOLDERS:] if name.strip("./")]
    names = (*folders, prediction.file.stem, "unknown" if prediction.unknown else prediction.label)
    short = (name.encode(errors="replace")[:_MAX_PART_BYTES].decode(errors="ignore") for name in names)
    *source, answer = (re.sub(r'[\x00-\x1f/\\:*?"<>|]|^\.', "_", name) for name in short)
    return f"{'-'.join(source)}{suffix}-as-{answer}"


class _PredictionSource(NamedTuple):
    """Makes predictions.

    Attributes:
        endings: endings of the files that it reads.
        predict: yields for each file its prediction or those of its windows, and the name of the chip.
        reload_before_each: loads the newest model before each of some files.
    """

    endings: Collection[str]
    predict: Callable[[list[Path]], Iterator[tuple[Iterable[Prediction], str]]]
    reload_before_each: Callable[[Iterable[Path]], Iterable[Path]] = iter


def _make_local_source(
    run_id: str, model: str, out: Path, chip: str, window_s: float | None, attention: bool, output: Path
) -> _PredictionSource:
    with pause_garbage_collection():
        predictor = predicting.open_predictor(run_id, model, out, chip)
    predictor.check_options(window_s, attention=attention)
    follower = RunFollower(predictor, run_id, out) if run_id else None

    def predict_files(files: list[Path]) -> Iterator[tuple[Iterable[Prediction], str]]:
        newest = follower.predictor if follower else predictor
        for are_videos, some in itertools.groupby(files, partial(predicting.is_enlarged_as_video, newest)):
            if are_videos:
                answers: Iterable[Iterable[Prediction]] = ([_write_video(newest, file, output)] for file in some)
            else:
                answers = newest.predict_timelines(list(some), window_s, draw=attention)
            yield from ((one, newest.chip.name) for one in answers)

    return _PredictionSource(
        predicting.list_endings(predictor), predict_files, follower.reload_before_each if follower else iter
    )


def _write_video(predictor: Predictor, file: Path, folder: Path) -> Prediction:
    with show_share_done(file.name) as progress:
        return predicting.write_video(predictor, file, folder, progress)


def _make_remote_source(
    address: str, security: Security, top: int, model: str, *, has_folders: bool
) -> _PredictionSource:
    from neurofed.cli.predict.remote import WorkerPrediction, request_endings, request_prediction
    from workloads.own_data import KINDS

    announced = ""

    def request(file: Path) -> tuple[list[Prediction], str]:
        nonlocal announced
        prediction, chip = request_prediction(address, security, file, top, model)
        if isinstance(prediction, WorkerPrediction) and announced != (
            used := f"{prediction.run}@{prediction.round_number}"
        ):
            announced = used
            click.echo(f"the worker predicts with the model {used}", err=True)
        return [prediction], chip

    endings = request_endings(address, security, model) if has_folders else frozenset()
    return _PredictionSource(endings.union(*KINDS.values()), lambda files: map(request, files))


class PredictionPrinter:
    """The output of one command.

    Args:
        top: number of classes in a line.
        folder: folder for images.
        as_json: whether each line is a JSON object.

    Attributes:
        failed: number of files that could not be read.
    """

    def __init__(self, top: int, folder: Path, *, as_json: bool) -> None:
        self._top, self._folder, self._as_json = top, folder, as_json
        self.failed, self._count, self._chip, self._time_s, self._energy_j = 0, 0, "", 0.0, 0.0
        self._written: set[Path] = set()
        self._unit = "a prediction"

    def show(self, predictions: Iterable[Prediction], chip: str) -> None:
        """Print the predictions of one file. The reason why it cannot be read goes to standard error."""
        recorded = (self._record(prediction, chip) for prediction in predictions)
        print_timeline(recorded, self._print_json if self._as_json else self._print_text, join=not self._as_json)

    def show_cost(self) -> None:
        """Print the mean cost so far, if the chip had work."""
        from neuro_engine.cost.bit_planes import describe_adders

        if self._energy_j and not self._as_json:
            cost = f"{units.duration(self._time_s / self._count)} and {units.energy(self._energy_j / self._count)}"
            click.echo(f"{self._unit} takes {cost} in a batch of one on the chip {self._chip} (modelled)", err=True)
            if remark := describe_adders(self._chip):
                click.echo(remark, err=True)

    def has_written(self, path: Path) -> bool:
        """Whether a file is a result of this command."""
        return path.resolve() in self._written

    def _record(self, prediction: Prediction, chip: str) -> tuple[Prediction, str]:
        """Count a prediction and save its image. Returns it with the path of the image."""
        if prediction.error:
            self.failed += 1
        else:
            if not self._count:
                _warn_of_unused_options(prediction)
            self._count, self._chip = self._count + 1, chip
            self._time_s += prediction.chip_s
            self._energy_j += prediction.energy_j
        if prediction.enlarged_video:
            self._written.add(prediction.enlarged_video.resolve())
            self._unit = "an image or a frame"
        return prediction, str(self._save(prediction)) if prediction.png else ""

    def _print_json(self, prediction: Prediction, picture: str) -> None:
        view = {"file": str(prediction.file), **prediction.view(self._chip, self._top)}
        view.pop("png", None)
        if picture:
            view["picture"] = picture
        click.echo(json.dumps(view))

    def _print_text(self, prediction: Prediction, picture: str) -> None:
        best = format_answer(prediction, self._top) if prediction.scores else ""
        answer = best or picture or str(prediction.enlarged_video or prediction.caption)
        line = format_line(prediction, explain_missing_file(prediction.error) or answer)
        line += f" ({picture})" if best and picture else ""
        click.echo(escape_line(line), err=bool(prediction.error))
        if prediction.warning:
            click.echo(f"warning: {adapt_commands(prediction.warning)}", err=True)

    def _save(self, prediction: Prediction) -> Path:
        """Save an image under a name that is still free."""
        path = find_free_path(self._folder, _name_picture(prediction), ".png")
        write_atomically(path, prediction.png)
        self._written.add(path.resolve())
        return path
