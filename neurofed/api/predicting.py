"""`neurofed.predict` and `neurofed.predict_timeline`: apply a trained model to files."""

from __future__ import annotations

import itertools
import os
from collections.abc import Collection, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from neurofed.api.options import StrPath
from neurofed.errors import ConfigError
from workloads.progress import Progress, ignore_progress

if TYPE_CHECKING:
    from neurofed.api.stored import Run
    from workloads.prediction import Prediction
    from workloads.prediction.model_file import TrainedModel
    from workloads.prediction.predictor import Predictor

ENLARGED_FOLDER = "enlarged"


def predict(
    files: StrPath | Iterable[Any],
    *,
    run: StrPath | Run = "",
    model: StrPath = "",
    out: StrPath = "runs",
    chip: str = "",
    output: StrPath = ENLARGED_FOLDER,
) -> list[Prediction]:
    """Classify, caption or upscale files with a trained model.

    Args:
        files: a file, a folder, or several of them. Of a folder, all files are used that the model can read.
            A classifier of your own module also takes arrays as its Datasets or `load` have them: one example, a batch,
            or a list of examples. The `file` of their predictions is `inputs[0]`, `inputs[1]` and so on.
        run: a run, or its name or folder. Its current model is used; `RUN@best` and `RUN@ROUND` choose another.
        model: a file of `neurofed export RUN --model FILE`, in place of a run.
        out: folder of the runs, for a name.
        chip: the chip whose time and energy are modelled. By default it is that of the run.
        output: the folder for the videos that an upscaler writes. An enlarged image is returned as bytes.

    Returns:
        A prediction for each file, in order. One that cannot be read has no `label`, but an `error`. A long video has
        one too, with a `warning`: see `predict_timeline`.

    Raises:
        ConfigError: unless there is a run or a model that takes such inputs.
        RunNotFoundError: if there is no such run.
        CheckpointError: if the run has not finished a round.
        DataError: if the model file is damaged.
    """
    predictor = _open_given(run, model, out, chip)
    predictions: list[Prediction] = []
    given = enumerate(_list_inputs(files, predictor.example_axes))
    for are_paths, group in itertools.groupby(given, lambda pair: isinstance(pair[1], str | os.PathLike)):
        if are_paths:
            paths = expand_paths((Path(one) for _, one in group), list_endings(predictor))
            for are_videos, some in itertools.groupby(paths, partial(is_enlarged_as_video, predictor)):
                if are_videos:
                    predictions += (write_video(predictor, file, Path(output), ignore_progress) for file in some)
                else:
                    predictions += predictor.predict_files(list(some))
        else:
            predictions += (predictor.predict_example(one, Path(f"inputs[{position}]")) for position, one in group)
    return predictions


def predict_timeline(
    files: StrPath | Iterable[StrPath],
    *,
    window_s: float | None = None,
    run: StrPath | Run = "",
    model: StrPath = "",
    out: StrPath = "runs",
    chip: str = "",
) -> Iterator[Prediction]:
    """Classify or caption long videos window by window. Errors are those of `predict`.

    Args:
        files: as in `predict`.
        window_s: length of a window in seconds. By default it is that of the model's clips, and a video of at most
            three such clips has one prediction, whose `start_s` is None. The presets with a fine-tuned motion stream of
            `tclsta` cut a longer video at its pauses, and have a prediction for each action.
        run: as in `predict`.
        model: as in `predict`.
        out: as in `predict`.
        chip: as in `predict`.

    Returns:
        A prediction for each window, with `start_s` and `end_s`, as soon as it is made. If a file cannot be read to
        its end, its last prediction has an `error`.
    """
    predictor = _open_given(run, model, out, chip)
    predictor.check_options(window_s)
    given = [files] if isinstance(files, str | os.PathLike) else files
    paths = expand_paths(map(Path, given), predictor.input_spec.endings)
    return (window for file in paths for window in predictor.predict_timeline(file, window_s))


def list_endings(predictor: Predictor) -> Collection[str]:
    """The endings of the files that a model reads on this machine."""
    from workloads.own_data import KINDS

    endings = predictor.input_spec.endings
    return {*endings, *KINDS["clips"]} if predictor.writes_videos else endings


def is_enlarged_as_video(predictor: Predictor, file: Path) -> bool:
    """Whether a file is for `write_video`."""
    from workloads.readers.videos import is_video_file

    return predictor.writes_videos and is_video_file(file)


def write_video(predictor: Predictor, file: Path, folder: Path, progress: Progress) -> Prediction:
    """Enlarge a video into a folder. It replaces no file."""
    from workloads.readers.video_writer import ENDING

    return predictor.write_video(file, find_free_path(folder, file.stem, ENDING), progress)


def find_free_path(folder: Path, stem: str, ending: str) -> Path:
    """A path that no file has yet. A number follows the stem if it is taken."""
    names = (f"{stem}{f'-{n}' if n > 1 else ''}{ending}" for n in itertools.count(1))
    return next(folder / name for name in names if not (folder / name).exists())


def _list_inputs(given: Any, example_axes: int) -> Iterable[Any]:
    """The paths and examples in what `predict` got. An array of numbers is a batch if it has more axes than one."""
    if hasattr(given, "to_numpy"):  # a table would give the names of its columns
        given = given.to_numpy()
    is_numbers = hasattr(given, "ndim") and getattr(given.dtype, "kind", "f") in "biuf"
    is_single = isinstance(given, str | os.PathLike) or not isinstance(given, Iterable)
    return [given] if is_single or (is_numbers and given.ndim <= example_axes) else given


def _open_given(run: StrPath | Run, model: StrPath, out: StrPath, chip: str) -> Predictor:
    from neurofed.api.stored import provide_workload

    with provide_workload(run):
        return open_predictor(str(getattr(run, "folder", run)), str(model), Path(out), chip)


def open_predictor(run: str, model: str, out: Path, chip: str = "") -> Predictor:
    """The predictor of a run or of a model file. Arguments and errors are those of `predict`."""
    return load_model(run, model, out).predictor(chip)


def load_model(run: str, model: str, out: Path) -> TrainedModel:
    """The model of a run or of a model file. Arguments and errors are those of `predict`."""
    from neurofed.api import trained_model

    if bool(run) == bool(model):
        raise ConfigError(f"give either a run or a model file{', not both' if run else ''}")
    return trained_model.read(Path(model)) if model else trained_model.load_from_run(run, out)


def expand_paths(paths: Iterable[Path], endings: Collection[str]) -> Iterator[Path]:
    """The files themselves, and those with one of the endings in folders and their subfolders, sorted by name.

    A folder without such files is returned itself. Its prediction has the reason. The log names the other files.
    With `ANY_ENDING`, a folder that has none of the other endings gives all its files.
    """
    from workloads.data.private.folders import format_file_names
    from workloads.notices import warn_once
    from workloads.prediction.endings import ANY_ENDING

    for path in paths:
        if not path.is_dir():
            yield path
            continue
        every, files = list_files(path), list_files(path, endings)
        if not files and ANY_ENDING in endings:
            files = every
        if others := sorted({*every} - {*files}) if files else []:
            warn_once(f"{path}: left out {len(others)} of {len(every)} files: {format_file_names(others)}")
        yield from files or [path]


def list_files(folder: Path, endings: Collection[str] | None = None) -> list[Path]:
    """The files of a folder and its subfolders, without hidden and unfinished ones. None allows all endings."""
    from workloads.data.private.folders import list_all_files

    return [file for file in list_all_files(folder) if endings is None or file.suffix.lower() in endings]
