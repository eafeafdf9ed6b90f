"""`neurofed data`: check a folder of examples before training, or split it between workers."""

from __future__ import annotations

import json
import os
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from neurofed.cli import numbers
from neurofed.cli.completion import complete_presets, complete_workloads
from neurofed.cli.options import json_option
from neurofed.errors import ConfigError, DataError
from neurofed.options import spec
from neurofed.system.commands import format_command
from neurofed.system.deployment import read_deployment
from neurofed.system.progress import show_progress

if TYPE_CHECKING:
    from neurofed.v1.control_pb2 import RunSpec
    from workloads.data.private.check import Finding, FolderReport
    from workloads.data.private.listing import Listing
    from workloads.partition import Scheme

_FOLDER_ARGUMENT = click.argument("folder", type=click.Path(path_type=Path))
_READ_OPTION = click.option(
    "--read",
    "read_pairs",
    multiple=True,
    metavar="KEY=VALUE",
    help=(
        "State how FOLDER is read, as its neurofed-data.toml does: label=TITLE names a column of its table, and so do "
        "file, split, group, start and end. Other keys: layout, format, tables, sessions, tracks, frame_rate, "
        "fold. Repeatable."
    ),
)


@click.group()
def data() -> None:
    """Check a folder of examples, or split it between workers. No data leaves this machine."""


@data.command()
@_FOLDER_ARGUMENT
@click.option(
    "--workload",
    default="",
    shell_complete=complete_workloads,
    help="Workload to train on the folder. Default: the one that `neurofed run` chooses for it.",
)
@click.option(
    "--preset",
    default=spec.DEFAULT_PRESET,
    shell_complete=complete_presets,
    help="Named group of workload settings. Default: the one that `neurofed run` chooses for the folder.",
)
@click.option(
    "--set",
    "pairs",
    multiple=True,
    metavar="workload.KEY=VALUE",
    help="Change a setting as the run will, such as workload.sensor=640x480; repeatable.",
)
@_READ_OPTION
@json_option
def check(
    folder: Path, workload: str, preset: str, pairs: tuple[str, ...], read_pairs: tuple[str, ...], as_json: bool
) -> None:
    """Check that a workload can train on FOLDER. Opens every file and lists the problems.

    Small copies of the examples stay in the cache for the run; NEUROFED_EXAMPLE_CACHE_MIB=0 prevents that.
    The format of FOLDER's labels is recorded in its hidden file .neurofed-data.toml.
    The exit code is 0 if the workload can train on the folder, else 10.
    """
    from neurofed.cli.data.choice import choose_for_check
    from neurofed.cli.data.tables import print_report, report_json
    from neurofed.local_fleet import LocalData
    from neurofed.v1.control_pb2 import RunSpec
    from workloads import registry
    from workloads.data.private.check import join_reports
    from workloads.data.private.reading_options import parse_options

    stated = parse_options(read_pairs)
    changed = spec.parse_settings(pairs)
    if others := [name for name in changed if not name.startswith("workload.")]:
        raise ConfigError(f"--set: {others[0]} has no effect on the check; give only settings workload.KEY=VALUE")
    with _convert_read_errors(folder):
        workload, preset = choose_for_check(folder, workload, preset, pairs, stated)
    run = RunSpec(workload=workload, preset=preset, data=registry.OWN)
    run.settings.update(spec.settings_by_field(changed)["settings"])
    settings = registry.resolve_settings(run)
    parts = LocalData(registry.OWN, folder)
    if (layout := registry.find_layout(settings)) and layout.loader:
        _check_loaded(run, settings, parts.list_folders(parts.count_workers()) or [folder], as_json=as_json)
        return
    reports = {
        part.name: _check_one_folder(part, run, settings, stated)
        for part in parts.list_folders(parts.count_workers()) or [folder]
    }
    report = join_reports(reports) if parts.count_workers() else reports[folder.name]
    if as_json:
        click.echo(json.dumps(report_json(report)))
    else:
        print_report(report)
    if report.obstacle:
        raise ConfigError(f"{folder}: {report.obstacle}")
    if not as_json:
        remark = ", but see the findings above" if report.findings else "; the check found no problems"
        click.echo(f"the workload {workload} can train on this folder{remark}")
        run_options = [
            "--workload",
            spec.format_workload_name(workload),
            "--preset",
            preset,
            *(f"--set={pair}" for pair in pairs),
        ]
        click.echo(_describe_next_step(folder, run_options, read_pairs))


def _check_one_folder(folder: Path, run: RunSpec, settings: object, stated: Mapping[str, Any]) -> FolderReport:
    from neurofed.cli.data.choice import list_other_kinds
    from workloads import registry
    from workloads.data.private.check import FolderReport, check_folder
    from workloads.data.private.content import read_content
    from workloads.data.private.inspection import inspect_files
    from workloads.data.private.listing import Layout, read_folder
    from workloads.data.private.reading_options import RECORD_FILE, record_format

    layout = registry.find_layout(settings) or Layout(())
    classes = _parse_classes(run.settings.get("classes", ""))
    with _convert_read_errors(folder):
        try:
            listing = read_folder(folder, layout, stated).balance()
            if not layout.by_class and not listing.captions.problem:
                read_content(folder, stated).find_usable_kind()  # a worker offers no folder whose labels it must refuse
        except ConfigError as error:  # such as an ambiguous layout
            report = FolderReport(obstacle=str(error))
        else:
            listing = replace(listing, examples=[*listing.examples, *listing.validation])
            read = registry.create_file_reader(run.workload, settings)
            with show_progress(len(listing.examples), "opening files") as step:
                inspections = inspect_files(folder, listing.examples, read, step)
            other_kinds = list_other_kinds(folder, stated, layout.kinds) if _has_other_kinds(listing) else {}
            report = check_folder(folder, layout, listing, inspections, classes, other_kinds)
            report = replace(
                report, findings={**report.findings, **_list_advice(settings, run.preset, folder, listing)}
            )
            has_one_format = len(listing.formats) == 1 and not other_kinds
            if has_one_format and not report.obstacle and record_format(folder, min(listing.formats)):
                report = replace(report, layout=f"{report.layout}; its format is now recorded in {RECORD_FILE}")
    return report


def _check_loaded(run: RunSpec, settings: object, folders: list[Path], *, as_json: bool) -> None:
    """The check of a workload that loads a worker's folder itself."""
    from workloads import registry
    from workloads.torch_module.site_check import check_sites

    task = registry.load(run.workload).prepare(settings, run.seed)
    sites = check_sites(task, folders, tries_training=True, replays=run.replay > 0)
    for warning in (warning for site in sites for warning in site.warnings):
        click.echo(f"warning: {warning}", err=True)
    held_out = sum(site.held_out for site in sites)
    examples = held_out + sum(site.training for site in sites)
    if as_json:
        click.echo(json.dumps({"examples": examples, "held_out": held_out}))
        return
    click.echo(f"{examples} examples, of which {held_out} are held out")
    click.echo(f"the workload {run.workload} can train on this folder")


def _has_other_kinds(listing: Listing) -> bool:
    """Whether images, videos or recordings are left out. Only then is it worth reading the folder again."""
    from workloads.data.private.folder_files import KINDS
    from workloads.data.private.walk import Reason

    endings = {detail for reason, detail in listing.left_out.values() if reason == Reason.OTHER_FILE}
    return any(endings & of_kind for of_kind in KINDS.values())


def _list_advice(settings: object, preset: str, folder: Path, listing: Listing) -> dict[str, Finding]:
    """The findings that depend on the workload's settings."""
    from workloads import registry
    from workloads.data.captions import split_captions
    from workloads.data.private.check import Finding

    findings = {}
    if advice := registry.advise_on_files(settings, folder, listing.examples):
        findings["better preset"] = Finding(advice, [(f"the check has used the preset {preset}",)])
    if advise_on_captions := getattr(settings, "advise_on_captions", None):
        with suppress(DataError):  # it is the report's obstacle
            captions = split_captions(folder, listing.captions, listing.examples)
            if advice := advise_on_captions(list(captions.values())):
                findings["unknown words"] = Finding(advice, [(listing.captions.path,)])
    return findings


def _parse_classes(text: str) -> tuple[str, ...]:
    from workloads.own_data import parse_class_names

    try:
        return parse_class_names(text)
    except ValueError as error:
        raise ConfigError(f"setting 'classes': {error}") from None


def _describe_next_step(folder: Path, run_options: Sequence[str], read_pairs: Sequence[str]) -> str:
    """The command that follows a check: `data split`, or `run` if the folder has been split already."""
    for parts in (folder, folder.parent):
        if (parts / "worker-0").is_dir() or (parts / "worker-1").is_dir():
            return _describe_training(parts, run_options)
    target = f"{folder.resolve()}-parts" if Path.cwd().is_relative_to(folder.resolve()) else f"{folder.name}-parts"
    arguments = [_format_path(folder), _format_path(Path(target)), *(f"--read={pair}" for pair in read_pairs)]
    with_options = " with these options in its neurofed-data.toml" if read_pairs else ""
    command = format_command(f"data split {shlex.join(arguments)}")
    return f"next, give it to a worker{with_options}, or split it between several: {command}"


def _describe_training(parts: Path, run_options: Sequence[str] = ()) -> str:
    """How to train on the result of `data split`. Compose's workers need it as a mount."""
    if read_deployment() != "compose":
        command = format_command(f"run --data {shlex.join([_format_path(parts), *run_options])}")
        return f"next, to train on this machine: {command}"
    folders = {"WORKER": parts, "TEST": parts / "test", "VALIDATION": parts / "val"}
    settings = [f"NEUROFED_{name}_DATA={_find_host_path(path)}" for name, path in folders.items() if path.is_dir()]
    return (
        f"next, write {' and '.join(settings)} into deploy/.env, run `docker compose up --detach --wait`, "
        "and press New run on the dashboard"
    )


def _format_path(path: Path) -> str:
    """A path that no command takes for an option, a home folder or NAME=FOLDER."""
    first = str(path).partition("/")[0]
    if first.startswith("~"):  # a command would expand it also after ./
        return str(path.absolute())
    return f"./{path}" if first.startswith("-") or "=" in first else str(path)


def _find_host_path(path: Path) -> str:
    """The service `cli` works in the host's folder NEUROFED_FILES. Compose expands the name in a later line."""
    return f"${{NEUROFED_FILES}}/{os.path.relpath(path)}"


@data.command()
@_FOLDER_ARGUMENT
@click.argument("target", type=click.Path(path_type=Path))
@click.option(
    "--workers", type=numbers.WORKERS, default=spec.DEFAULT_WORKERS, show_default=True, help="Number of workers."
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
    type=numbers.FloatRange(1e-3, 1e6),
    help="With dirichlet: smaller values make the workers' data more different. Default: 0.3.",
)
@click.option(
    "--classes-per-worker",
    type=click.IntRange(1, 1000),
    help="With classes: about how many classes a worker has. Default: 2.",
)
@click.option("--seed", type=numbers.SEED, default=0, show_default=True, help="Random seed of the split.")
@click.option(
    "--first",
    type=click.IntRange(0, numbers.COUNT.max),
    default=0,
    show_default=True,
    help="Number of the first worker's folder.",
)
@_READ_OPTION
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
    read_pairs: tuple[str, ...],
    as_json: bool,
) -> None:
    """Split FOLDER between workers: TARGET/worker-0, TARGET/worker-1 and so on.

    TARGET must be new or empty. FOLDER does not change: the new files are hard links, or copies if TARGET is on another
    disk. A group, such as a session or a recording, goes to one worker as a whole. If FOLDER has a test split, that
    becomes TARGET/test. A validation split beside it becomes TARGET/val.
    """
    from neurofed.cli.data.choice import list_other_kinds
    from neurofed.cli.data.tables import (
        layout_json,
        print_layout,
        print_left_out,
        print_partitions,
        print_unused_rows,
        print_warnings,
    )
    from workloads.data.private import split
    from workloads.data.private.folder_files import KINDS
    from workloads.data.private.reading_options import parse_options
    from workloads.data.private.walk import get_ending

    stated = parse_options(read_pairs)
    for name, value, scheme in (
        ("--alpha", alpha, "dirichlet"),
        ("--classes-per-worker", classes_per_worker, "classes"),
    ):
        if value is not None and partition != scheme:
            raise ConfigError(f"{name} needs --partition {scheme}, but the partition is {partition}")
    names = [f"worker-{index}" for index in range(first, first + workers)]
    alpha, classes = 0.3 if alpha is None else alpha, classes_per_worker or 2
    with _convert_read_errors(folder):
        division = split.partition_folder(folder, names, partition, seed, alpha=alpha, classes=classes, stated=stated)
        with show_progress(division.files, "writing files") as step:
            copied = split.write_partition(division, target, step)
    listing = division.listing
    if as_json:
        reading = layout_json(listing.description, listing.left_out, listing.describe_groups())
        remarks = {"warnings": division.warnings, "unused_rows": listing.unused_rows}
        click.echo(json.dumps({"parts": division.classes(), "copied": copied, **reading, **remarks}))
        return
    print_layout(listing.description, listing.describe_groups())
    print_partitions(division.classes())
    print_left_out(listing)
    print_warnings(division.warnings)
    print_unused_rows(listing.unused_rows)
    if copied:
        click.echo(f"{copied} files were copied, because the target cannot hold hard links to them")
    if first <= 1:
        click.echo(_describe_training(target))
    kinds = {kind for kind in KINDS for one in listing.examples if get_ending(one.path) in KINDS[kind]}
    for kind, options in list_other_kinds(folder, stated, ()).items() if len(kinds) > 1 else ():
        click.echo(f"a run trains on one kind of data: for the {kind}, add {options}")


@contextmanager
def _convert_read_errors(folder: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ConfigError(f"cannot read the folder {folder}: {error.strerror or error}") from None
