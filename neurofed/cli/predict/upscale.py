"""Commands that upscale images: `upscale` with a trained network, `interpolate` without one."""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from neurofed import units
from neurofed.api.upscaling import (
    FORMATS,
    SCALES,
    ScaledModel,
    UpscaledImage,
    list_jobs,
    load_scaled_model,
    upscale_one,
)
from neurofed.cli.completion import complete_runs
from neurofed.cli.ignored import warn_of_options
from neurofed.cli.imports import pause_garbage_collection
from neurofed.cli.options import json_option, out_option
from neurofed.errors import ConfigError, DataError
from neurofed.system.progress import show_share_done
from neurofed.transport import heap
from neurofed.version import __version__

if TYPE_CHECKING:
    from workloads.prediction import VideoAnswer
    from workloads.progress import Progress

_FILE_TYPE = click.Path(dir_okay=False, path_type=Path)
_TILE_BYTES = 32 << 20
"""Each tile needs arrays of up to this size. New pages for them would take a quarter of its time."""


@click.command()
@click.argument("images", nargs=-1, metavar="[FILE_OR_FOLDER]...", type=click.Path(exists=True, path_type=Path))
@click.option(
    "--scale",
    type=click.Choice([str(scale) for scale in SCALES]),
    help="Factor for width and height. Default: 4, or that of --model. A run's model enlarges by 4; for 2 its "
    "result is halved.",
)
@click.option(
    "--format",
    "file_format",
    type=click.Choice(list(FORMATS)),
    help="Format of the images. Default: that of the file of -o, or png. A video is always MP4.",
)
@click.option(
    "--run",
    "run_id",
    default="",
    metavar="RUN",
    shell_complete=complete_runs,
    help="Use the current model of this run; RUN@best or RUN@ROUND for another.",
)
@click.option(
    "--model",
    "model_name",
    default="",
    type=click.Path(),
    metavar="NAME_OR_FILE",
    help="Use another network: an exported model, a student.safetensors, or a published one, which is slower. `imdn` "
    "is sharper on clean images. `realesrgan` is sharpest on real, noisy photos, but invents texture: do not use it "
    "for measurements or evidence. Without internet, give the folder with their files. Other networks of "
    "Real-ESRGAN's compact kind work too, as .pth or .safetensors.",
)
@click.option(
    "--denoise/--no-denoise",
    default=None,
    help="By default, clear noise is removed first. --no-denoise keeps it. --denoise also removes faint and coarse "
    "noise, which costs fine texture on clean photos.",
)
@out_option
@click.option(
    "-o",
    "--output",
    type=click.Path(path_type=Path),
    help="File for the result, or folder for several. Default: NAME-x4.png or NAME-x4.mp4 beside each original.",
)
@click.option("--overwrite", is_flag=True, help="Replace earlier results of another image or model.")
@click.option(
    "--onnx", type=_FILE_TYPE, help="Export the network to this ONNX file, as `neurofed export` does (extra `onnx`)."
)
def upscale(
    images: tuple[Path, ...],
    scale: str | None,
    file_format: str | None,
    run_id: str,
    model_name: str,
    denoise: bool | None,
    out: Path,
    output: Path | None,
    overwrite: bool,
    onnx: Path | None,
) -> None:
    """Upscale images and videos to 2 or 4 times their width and height.

    Uses a spiking network that comes with NeuroFed, unless you name another. An image keeps its grey, alpha, colour
    profile, EXIF data and DPI, and a video its times and its sound. A result of the same file and model is skipped. A
    file that -o names is replaced.
    """
    if not images and not onnx:
        raise click.UsageError("no input: give an image, a video or a folder")
    if run_id and model_name:
        raise click.UsageError("--run and --model cannot be used together: remove one")
    if not run_id:
        warn_of_options("out", reason="without --run, because it is the folder of the runs: -o names the result")
    if not images:
        warn_of_options("output", "file_format", "overwrite", reason="without an image")
    with pause_garbage_collection():
        model = load_scaled_model(int(scale) if scale else None, run_id, model_name, out, denoise=denoise)
    jobs = list_jobs(images, output, model.scale, file_format or "")
    if onnx:
        _export(model, onnx, run_id, model_name, out)
    heap.retain_freed_memory(_TILE_BYTES, 2 * _TILE_BYTES)
    _print_results((upscale_one(model, job, _show_progress, overwrite=overwrite) for job in jobs), len(jobs), model)


def _export(model: ScaledModel, path: Path, run_id: str, model_name: str, out: Path) -> None:
    from neurofed.api import trained_model
    from neurofed.api.exporting import write_upscaler
    from workloads.prediction.export import describe_origin

    name = run_id or model_name
    if model.student is None:
        advice = "leave out --scale" if model.scale == 2 else "choose a run of super-resolution with upsampler=bicubic"
        raise ConfigError(f"--onnx: cannot export the model of {name!r} at a scale of {model.scale}: {advice}")
    origin: dict[str, str | int] = {"model": Path(model_name).name or "shipped", "neurofed": __version__}
    if run_id:
        origin = describe_origin(trained_model.load_from_run(run_id, out))
    click.echo(write_upscaler(model.student, path, origin, model.denoise).describe(), err=True)
    click.echo(path)


@click.command()
@click.argument("image", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--scale", type=click.Choice(["2", "3", "4"]), default="2", show_default=True, help="Factor for width and height."
)
@click.option("--passes", type=click.IntRange(0, 20), default=3, show_default=True, help="Number of iterations.")
@click.option(
    "-o", "--output", type=click.Path(dir_okay=False, path_type=Path), required=True, help="File for the result."
)
@json_option
def interpolate(image: Path, scale: str, passes: int, output: Path, as_json: bool) -> None:
    """Fill in a subsampled image. For photos, use `upscale`.

    IMAGE must have every second, third or fourth pixel of a larger one, without blur. These pixels stay unchanged.
    """
    from workloads.interpolation.inference import interpolate_file
    from workloads.interpolation.options import Options

    with _show_progress(image) as progress:
        sizes = interpolate_file(image, output, int(scale), Options(passes=passes), progress)
    if as_json:
        click.echo(json.dumps({"output": str(output), "scale": int(scale), "passes": passes, **sizes._asdict()}))
    else:
        click.echo(f"{output}: {sizes.width}x{sizes.height}")


def _show_progress(image: Path) -> AbstractContextManager[Progress]:
    return show_share_done(image.name)


def _print_results(images: Iterable[UpscaledImage], count: int, model: ScaledModel) -> None:
    """Print a line for each of `count` images, and raise an error at the end if one has failed."""
    failed = 0
    for image in images:
        if image.size:
            click.echo(f"{image.target}: {image.size[0]}x{image.size[1]}")
            if image.video and model.chip:
                click.echo(_describe_video(image.video, model.chip.name), err=True)
        elif image.error is None:
            click.echo(f"{image.target}: exists already, left as it is; -o chooses another name", err=True)
        elif count == 1:
            raise image.error
        else:
            failed += 1
            click.echo(f"left out {image.error}", err=True)
    if failed:
        raise DataError(f"{failed} of {count} files could not be enlarged")


def _describe_video(video: VideoAnswer, chip: str) -> str:
    frames = f"{video.frames} frames, of which {video.frames - video.computed_frames} had not changed"
    cost = f"{units.duration(video.chip_s)} and {units.energy(video.energy_j)}"
    return f"{frames}; a frame takes {cost} on the chip {chip} (modelled)"
