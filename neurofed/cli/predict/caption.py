"""`neurofed caption`: describe a video with the model of a run."""

from __future__ import annotations

import itertools
import json
import math
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING

import click

from neurofed.api.run_folder import find_model, open_stored_run
from neurofed.cli.completion import complete_runs
from neurofed.cli.imports import pause_garbage_collection
from neurofed.cli.options import json_option, out_option
from neurofed.cli.predict.camera_options import refuse_addresses
from neurofed.cli.predict.timeline import format_picture_suffix, print_timeline, window_option
from neurofed.errors import ConfigError, DataError
from neurofed.storage.files import write_atomically
from neurofed.storage.run_folder import CAPTIONS_FOLDER
from neurofed.system.terminal import escape_line
from workloads.readers.answers import format_span

if TYPE_CHECKING:
    from workloads.prediction import Prediction
    from workloads.video_captioning.inference import CaptionResult

_CAPTION_WORKLOAD = "video-captioning"


@click.command()
@click.argument("video", metavar="VIDEO", callback=refuse_addresses)
@click.option(
    "--run",
    "run_id",
    required=True,
    metavar="RUN",
    shell_complete=complete_runs,
    help="Run of video-captioning, or RUN@best.",
)
@out_option
@click.option(
    "--picture",
    type=click.Path(dir_okay=False, path_type=Path),
    help="PNG file for the video's frames with their trajectories. Default: captions/NAME.png in the run's folder. "
    "A timeline has a file for each window, with its start in the name.",
)
@click.option(
    "--boxes",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Boxes of your object detector: rows FRAME,ID,LEFT,TOP,WIDTH,HEIGHT,SCORE. Default: the model's own.",
)
@window_option
@json_option
def caption(
    video: str, run_id: str, out: Path, picture: Path | None, boxes: Path | None, window_s: float | None, as_json: bool
) -> None:
    """Caption VIDEO with the current model of RUN, and draw the trajectories of its objects.

    VIDEO is a video file (extra `video`), or test:N for video N of the run's test set. A long video gets a timeline:
    a line for each stretch with the same caption, or with --json for each window.
    """
    folder, choice = find_model(out, run_id)
    stored = open_stored_run(folder)
    if (workload := stored.beginning.spec.workload) != _CAPTION_WORKLOAD:
        raise ConfigError(f"--run: {run_id!r} is a run of {workload!r}: captions need a run of {_CAPTION_WORKLOAD!r}")
    from workloads.video_captioning.inference import TEST_PREFIX, CaptionResult

    stem = Path(video).stem.replace(":", "-") or "clip"
    target, model = picture or folder / CAPTIONS_FOLDER / f"{stem}.png", stored.load_model(choice)
    if video.startswith(TEST_PREFIX):  # it is no file, and only the task has it
        if window_s not in (None, math.inf):
            raise ConfigError(f"--window needs a video file, but {video!r} is a test clip; leave the option out")
        with model.prepare_task() as task:
            result = task.caption(model.weights, model.scores, video, boxes)  # type: ignore[attr-defined]
    elif not Path(video).is_file():
        raise ConfigError(f"no file {video!r}; name a video file, or {TEST_PREFIX}N for a test clip")
    else:
        with pause_garbage_collection():
            predictor = model.predictor()
        windows = map(_require_caption, predictor.predict_timeline(Path(video), window_s, draw=True, boxes=boxes))
        if (first := next(windows)).start_s is not None:
            _print_windows(itertools.chain([first], windows), target, model.round_number, as_json=as_json)
            return
        result = CaptionResult(first.caption, (), first.png, first.warning)
    _print_caption(result, target, model.round_number, as_json=as_json)


def _require_caption(prediction: Prediction) -> Prediction:
    if prediction.error:
        raise DataError(f"{prediction.file}: {prediction.error}")
    return prediction


def _print_caption(result: CaptionResult, picture: Path, round_number: int, *, as_json: bool) -> None:
    """Print the caption of a whole video, and write its image."""
    write_atomically(picture, result.png)
    if as_json:
        answer = {"caption": result.words, "references": result.references, "round": round_number}
        warning = {"warning": result.warning} if result.warning else {}
        click.echo(json.dumps({**answer, "picture": str(picture), **warning}))
        return
    if result.warning:
        click.echo(f"warning: {result.warning}", err=True)
    click.echo(result.words)
    for reference in result.references:
        click.echo(f"reference: {reference}")
    click.echo(f"trajectories: {picture}")


def _print_windows(windows: Iterable[Prediction], picture: Path, round_number: int, *, as_json: bool) -> None:
    """Print a timeline, and write the image of each window beside `picture`."""

    def save(window: Prediction) -> tuple[Prediction, str]:
        target = picture.with_stem(picture.stem + format_picture_suffix(window))
        write_atomically(target, window.png)
        return window, str(target)

    def print_json(window: Prediction, target: str) -> None:
        view = {name: value for name, value in window.view("").items() if name in ("start_s", "end_s", "warning")}
        answer = {"caption": window.caption, "references": [], "round": round_number, "picture": target}
        click.echo(json.dumps({**view, **answer}))

    def print_text(window: Prediction, _target: str) -> None:
        click.echo(escape_line(f"{format_span(window)}: {window.caption}"))
        if window.warning:
            click.echo(f"warning: {window.warning}", err=True)

    print_timeline(map(save, windows), print_json if as_json else print_text, join=not as_json)
    if not as_json:
        click.echo(f"trajectories: {picture.with_stem(f'{picture.stem}-*s')}")
