"""`neurofed data`: check a folder of examples before training, or split it between workers."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from neurofed import spec
from neurofed.cli.options import json_option
from neurofed.errors import ConfigError

if TYPE_CHECKING:
    from workloads.partition import Scheme

_FOLDER_ARGUMENT = click.argument("folder", type=click.Path(path_type=Path))


@click.group()
def data() -> None:
    """Check a folder of examples, or split it between workers. No data leaves this machine."""


@data.command()
@_FOLDER_ARGUMENT
@click.option("--workload", required=True, help="Workload to train on the folder.")
@click.option("--preset", default=spec.DEFAULT_PRESET, show_default=True, help="Named group of workload settings.")
@json_option
def check(folder: Path, workload: str, preset: str, as_json: bool) -> None:
    """Check that a workload can train on FOLDER. Opens every file and lists the problems.

    The exit code is 0 if the workload can train on the folder, else 10.
    """
    from neurofed.cli.data.tables import print_report, report_json
    from neurofed.v1.control_pb2 import RunSpec
    from workloads import registry
    from workloads.data.private.check import check_folder as report_on
    from workloads.data.private.check import find_unreadable
    from workloads.own_data import Layout, list_examples

    settings = registry.resolve_settings(RunSpec(workload=workload, preset=preset, data=registry.OWN))
    layout = registry.find_layout(settings) or Layout(())
    with _convert_read_errors(folder):
        examples = list_examples(folder, layout)
        with _show_progress(len(examples), "opening files") as step:
            reasons = find_unreadable(folder, examples, step)
        report = report_on(folder, layout, examples, reasons)
    if as_json:
        click.echo(json.dumps(report_json(report)))
    else:
        print_report(report)
    if report.obstacle:
        raise ConfigError(f"{folder}: {report.obstacle}")


@data.command()
@_FOLDER_ARGUMENT
@click.argument("target", type=click.Path(path_type=Path))
@click.option(
    "--workers", type=click.IntRange(1), default=spec.DEFAULT_WORKERS, show_default=True, help="Number of workers."
)
@click.option(
    "--partition",
    type=click.Choice(["iid", "dirichlet", "classes"]),
    default="iid",
    show_default=True,
    help=(
        "How the classes are distributed. iid: alike on all workers; dirichlet: non-IID, with random shares of each "
        "class; classes: non-IID, with few classes per worker."
    ),
)
@click.option(
    "--alpha",
    type=click.FloatRange(1e-3, 1e6),
    help="With dirichlet: smaller values make the workers' data more different. Default: 0.3.",
)
@click.option(
    "--classes-per-worker",
    type=click.IntRange(1, 1000),
    help="With classes: about how many classes a worker has. Default: 2.",
)
@click.option("--seed", type=click.IntRange(0), default=0, show_default=True, help="Random seed of the split.")
@click.option(
    "--first", type=click.IntRange(0), default=0, show_default=True, help="Number of the first worker's folder."
)
@json_option
def split(
    folder: Path,
    target: Path,
    workers: int,
    partition: Scheme,
    alpha: float | None,
    classes_per_worker: int | None,
    seed: int,
    first: int,
    as_json: bool,
) -> None:
    """Split FOLDER between workers: TARGET/worker-0, TARGET/worker-1 and so on.

    TARGET must be new or empty. FOLDER does not change: the new files are hard links, or copies if TARGET is on another
    disk. A session goes to one worker as a whole. If FOLDER has folders train and test, test becomes TARGET/test.
    """
    from neurofed.cli.data.tables import print_partitions
    from workloads.data.private import split

    for name, value, scheme in (
        ("--alpha", alpha, "dirichlet"),
        ("--classes-per-worker", classes_per_worker, "classes"),
    ):
        if value is not None and partition != scheme:
            raise ConfigError(f"{name} needs --partition {scheme}, but the partition is {partition}")
    names = [f"worker-{index}" for index in range(first, first + workers)]
    alpha, classes = 0.3 if alpha is None else alpha, classes_per_worker or 2
    with _convert_read_errors(folder):
        division = split.partition_folder(folder, names, partition, seed, alpha=alpha, classes=classes)
        with _show_progress(division.files, "writing files") as step:
            copied = split.write_partition(division, target, step)
    if as_json:
        click.echo(json.dumps({"parts": division.classes(), "copied": copied}))
        return
    print_partitions(division.classes())
    if copied:
        click.echo(f"{copied} files were copied, because the target cannot hold hard links to them")


@contextmanager
def _convert_read_errors(folder: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ConfigError(f"cannot read the folder {folder}: {error.strerror or error}") from None


@contextmanager
def _show_progress(files: int, label: str) -> Iterator[Callable[[], object]]:
    """Yield a function to call after each file. On a terminal it moves a progress bar."""
    if not sys.stderr.isatty():
        yield lambda: None
        return
    with click.progressbar(length=files, label=label, file=sys.stderr) as bar:
        yield lambda: bar.update(1)
