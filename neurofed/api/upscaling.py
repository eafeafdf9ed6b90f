"""`neurofed.upscale`: enlarge images and videos with a spiking network."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from neurofed.errors import ConfigError, DataError
from neurofed.storage.folders import expand_home

if TYPE_CHECKING:
    from neuro_engine.chip import Chip
    from neurofed.api.options import StrPath
    from neurofed.api.stored import Run
    from workloads.data.image_origin import ImageOrigin
    from workloads.prediction import VideoAnswer
    from workloads.progress import Progress
    from workloads.task import FileUpscaler

SCALES = (2, 4)
FORMATS = {"png": ".png", "jpeg": ".jpg", "webp": ".webp", "tiff": ".tif"}
"""The formats that can be chosen by name, with the endings of their files."""
_DENOISE_MARKS = {None: "", True: "-denoised", False: "-with-noise"}
"""What the record of a result has behind its model, for each value of `denoise`."""


@dataclass(frozen=True, slots=True)
class UpscaledImage:
    """What became of an image or a video.

    Attributes:
        source: the image's file.
        target: the file for its result.
        size: width and height of the result; None if nothing was written.
        error: why the image could not be enlarged. If there is neither a size nor an error, `target` existed already.
            It is then of this image and model, or the log says that it has no record of them.
        video: for an enlarged video, its `frames`, the `computed_frames` that differ from the one before, and the
            chip's modelled `chip_s` and `energy_j` for a mean frame.
    """

    source: Path
    target: Path
    size: tuple[int, int] | None = None
    error: ConfigError | DataError | None = None
    video: VideoAnswer | None = None


class ScaledModel(NamedTuple):
    """A model that enlarges files by `scale`. `student` is as in `FileUpscaler`.

    `digest` identifies its weights in the record of a result. It is empty if the model writes no record.
    `enlarge_video` is as in `FileUpscaler`, and its costs are those of `chip`.
    """

    enlarge: Callable[..., tuple[int, int]]
    scale: int
    student: Any
    digest: str = ""
    denoise: bool | None = None
    enlarge_video: Callable[..., VideoAnswer] | None = None
    chip: Chip | None = None


class _LoadedModel(NamedTuple):
    upscaler: FileUpscaler
    weights: Mapping[str, Any]
    chip: Chip
    scale: int = 4


class UpscalingJob(NamedTuple):
    """An image, the file for its result, and whether that may be replaced."""

    source: Path
    target: Path
    replaces: bool = False


def upscale(
    images: StrPath | Iterable[StrPath],
    *,
    output: StrPath = "",
    scale: int | None = None,
    file_format: str = "",
    run: StrPath | Run = "",
    model: StrPath = "",
    out: StrPath = "runs",
    overwrite: bool = False,
    denoise: bool | None = None,
) -> list[UpscaledImage]:
    """Enlarge images and videos, as `neurofed upscale` does.

    An image keeps its grey, alpha, colour profile, EXIF data and DPI. A video becomes an MP4 file with its sound.

    Args:
        images: a file, a folder, or several of them.
        output: the file for the result of one file, or a folder. By default each result is beside its image. A file
            that this names is replaced.
        scale: 2 or 4. By default it is 4, or that of `model`.
        file_format: `png`, `jpeg`, `webp` or `tiff`, for images. By default it is that of the file `output`, or `png`.
        run: use the current model of this run, in place of the shipped one. `RUN@best` and `RUN@ROUND` choose another.
        model: use this network in place of the shipped one: an exported model file, the `student.safetensors` of a
            training, or a published network. `imdn` suits clean images. `realesrgan` suits noisy photos, and invents
            texture. Their files may be named too.
        out: folder of the runs, for a name.
        overwrite: replace earlier results of another image or model. Without it, such an image has an `error`.
        denoise: by default, clear noise is removed first. False keeps it. True also removes faint and coarse noise,
            which costs fine texture on clean photos.

    Returns:
        An entry for each image, in order. One that cannot be enlarged has an `error`.

    Raises:
        ConfigError: if an argument is wrong, or a folder has no images.
        RunNotFoundError: if there is no such run.
        StorageError: if a result cannot be written.
    """
    from neurofed.api.stored import provide_workload

    with provide_workload(run):
        scaled = load_scaled_model(scale, str(getattr(run, "folder", run)), str(model), Path(out), denoise=denoise)
    given = [images] if isinstance(images, str | os.PathLike) else images
    jobs = list_jobs([*map(Path, given)], Path(output) if output else None, scaled.scale, file_format)
    return [upscale_one(scaled, job, overwrite=overwrite) for job in jobs]


def load_scaled_model(scale: int | None, run: str, name: str, out: Path, *, denoise: bool | None = None) -> ScaledModel:
    """The model for the arguments of `upscale`. The log says if a model of the factor 4 has to serve for 2."""
    from neurofed.transport.tensors import model_digest
    from workloads.notices import warn_once

    if scale not in (None, *SCALES):
        raise ConfigError(f"scale: expected 2 or 4, got {scale!r}")
    if denoise not in _DENOISE_MARKS:
        raise ConfigError(f"denoise: expected True, False or None, got {denoise!r}")
    if run and name:
        raise ConfigError("give either a run or a model, not both")
    model, weights, chip, own_scale = _load_from_run(run, out) if run else _load_from_file(name, scale or 4)
    digest = model_digest(weights) if model.records_origin else ""
    if denoise and not model.handles_noise:
        raise ConfigError(f"denoise: the workload of {run or name} cannot remove noise: leave this option out")
    if scale in (None, own_scale):
        scaled = ScaledModel(model.enlarge, own_scale, model.student, digest, denoise)
    elif model.enlarge_and_halve is None:
        raise ConfigError(f"scale: {run or name} enlarges only by {own_scale}, got {scale}: leave the scale out")
    else:
        warn_once(f"{run or name} enlarges by 4, so its results are halved: this takes as long as a scale of 4")
        scaled = ScaledModel(model.enlarge_and_halve, 2, None, digest, denoise)
    if model.enlarge_video:
        for_videos = partial(model.enlarge_video, halve=scaled.scale != own_scale, denoise=denoise)
        scaled = scaled._replace(enlarge_video=for_videos, chip=chip)
    return scaled._replace(enlarge=partial(scaled.enlarge, denoise=denoise)) if model.handles_noise else scaled


def list_jobs(images: Sequence[Path], output: Path | None, scale: int, file_format: str) -> list[UpscalingJob]:
    """The files to enlarge. Arguments and errors are those of `upscale`."""
    from neurofed.api.upscaled_names import pair_with_results

    if file_format and file_format not in FORMATS:
        raise ConfigError(f"format: expected one of {', '.join(FORMATS)}, got {file_format!r}")
    if output and output.suffix and not output.is_dir() and len(images) == 1 and not images[0].is_dir():
        if file_format and output.suffix.lower() not in (FORMATS[file_format], f".{file_format}"):
            raise ConfigError(f"the format is {file_format}, but {output} has another ending: leave the format out")
        return [UpscalingJob(images[0], output, replaces=True)]
    return [UpscalingJob(*pair) for pair in pair_with_results(images, output, scale, FORMATS[file_format or "png"])]


def upscale_one(
    model: ScaledModel,
    job: UpscalingJob,
    show_progress: Callable[[Path], AbstractContextManager[Progress]] = lambda _: nullcontext(lambda *_: None),
    *,
    overwrite: bool = False,
) -> UpscaledImage:
    """Enlarge a file. Raises `StorageError` if the result cannot be written."""
    from workloads.data.image_origin import ImageOrigin
    from workloads.readers.videos import is_video_file

    try:
        origin = ImageOrigin.of_source(job.source, f"{model.digest}-x{model.scale}{_DENOISE_MARKS[model.denoise]}")
        if job.target.exists() and not job.replaces and _keeps_result(job, origin, overwrite=overwrite):
            return UpscaledImage(job.source, job.target)
        record = {"origin": origin} if model.digest else {}
        with show_progress(job.source) as progress:
            if model.enlarge_video and is_video_file(job.source):
                video = model.enlarge_video(job.source, job.target, model.chip, progress, **record)
                return UpscaledImage(job.source, job.target, video.size, video=video)
            rows, columns = model.enlarge(job.source, job.target, progress, **record)
    except (ConfigError, DataError) as error:
        error.__context__ = None  # tracebacks would keep the pixels of all failed images
        return UpscaledImage(job.source, job.target, error=error.with_traceback(None))
    return UpscaledImage(job.source, job.target, (columns, rows))


def _keeps_result(job: UpscalingJob, origin: ImageOrigin, *, overwrite: bool) -> bool:
    """Whether an existing target stays. Raises `ConfigError` if it is the result of something else, and must stay."""
    from workloads.notices import warn_once

    recorded = type(origin).read(job.target)
    if recorded is None:  # it may be a file of the user's own
        warn_once(f"{job.target} does not record its image and model, so it is kept: delete it to get a new result")
        return True
    if recorded == origin:
        return True
    if overwrite:
        return False
    other = "model" if recorded.image == origin.image else "image"
    if other == "model" and _drop_denoise_mark(recorded.model) == _drop_denoise_mark(origin.model):
        other = "choice of --denoise or --no-denoise"
    raise ConfigError(
        f"{job.source}: {job.target} is the result of another {other}: replace it with --overwrite, or choose another "
        "place with -o"
    )


def _drop_denoise_mark(model: str) -> str:
    return model.removesuffix(_DENOISE_MARKS[True]).removesuffix(_DENOISE_MARKS[False])


def _load_from_file(name: str, shipped_scale: int) -> _LoadedModel:
    from neuro_engine.chip import Chip
    from neurofed.options.spec import DEFAULT_CHIP
    from neurofed.storage import state_file
    from workloads.super_resolution.common.file_upscaler import build_file_upscaler
    from workloads.super_resolution.common.pretrained import FAST_NETWORKS
    from workloads.super_resolution.loading import prune_network, read_network

    if state_file.is_state_file(path := expand_home(name)):
        return _load_from_model_file(path)
    name = name or FAST_NETWORKS[shipped_scale]
    stored = read_network(name)
    network = prune_network(name, stored)
    enlarger = network.build_enlarger()
    weights = {key: tensor.numpy() for key, tensor in stored.state_dict().items()}
    return _LoadedModel(build_file_upscaler(network, enlarger), weights, Chip.load(DEFAULT_CHIP), enlarger.scale)


def _load_from_model_file(path: Path) -> _LoadedModel:
    from neurofed.api import trained_model
    from workloads.task import as_task

    trained = trained_model.read(path)
    with trained.prepare_task() as task:
        if (load := as_task(task).upscaler()) is None:
            raise ConfigError(f"{path}: a model of {trained.workload!r} does not upscale images: choose another one")
        return _LoadedModel(load(trained.weights), trained.weights, trained.load_chip())


def _load_from_run(run_id: str, out: Path) -> _LoadedModel:
    from neurofed.api import trained_model
    from workloads.task import as_task

    trained = trained_model.load_from_run(run_id, out)
    with trained.prepare_task() as task:
        if (load := as_task(task).upscaler()) is None:
            raise ConfigError(f"--run: the workload {trained.workload!r} does not upscale images: choose another run")
        return _LoadedModel(load(trained.weights), trained.weights, trained.load_chip())
