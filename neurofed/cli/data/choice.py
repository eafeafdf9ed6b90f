"""Chooses workload, preset and number of workers from the folder of `--data`, where the user has named none."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import click

from neurofed.cli.options import is_default
from neurofed.errors import ConfigError
from neurofed.local_fleet import LocalData, find_worker_folders
from neurofed.options import spec
from neurofed.units import format_quantity


class DataContent(NamedTuple):
    """What folders contain, and the workload that learns from it."""

    kind: str
    description: str
    workload: str


def recognise_content(folders: Sequence[Path]) -> DataContent:
    """Find the most frequent kind of examples, from the names of the files.

    Raises:
        ConfigError: if no folder has examples, or the layout of one is ambiguous.
    """
    from workloads.own_data import CAPTIONS, summarize_folder

    examples, classes = Counter[str](), dict[str, set[str]]()
    for folder in folders:
        try:
            with suppress(OSError):  # the run's checks name a folder that cannot be read
                found = summarize_folder(folder)
                examples[found.kind] += found.examples
                classes.setdefault(found.kind, set()).update(found.classes)
        except ConfigError as error:
            raise ConfigError(f"--data: {folder}: {error}") from None
    if not examples.total():
        raise ConfigError(f"--data: found no images, videos or event recordings in {folders[0]}: check the folder")
    ((kind, count),) = examples.most_common(1)
    if kind == "clips" and any((folder / CAPTIONS).is_file() for folder in folders):
        return DataContent(kind, f"{count} clips with captions", "video-captioning")
    if len(classes[kind]) > 1:
        workload = "image-classification" if kind == "images" else "tclsta"
        return DataContent(kind, f"{count} {kind} of {len(classes[kind])} classes", workload)
    if kind == "images" and not classes[kind]:
        return DataContent(kind, f"{count} images without classes", "super-resolution")
    raise ConfigError(
        f"--data: cannot choose a workload for {count} {kind} with fewer than two classes: put them into a folder for "
        "each class, or add --workload"
    )


def choose_options(options: Mapping[str, Any], folder: Path, *, named: bool, counts_workers: bool) -> dict[str, Any]:
    """The options that the folder decides. They are printed.

    A default stays where it works with `--data NAME=FOLDER`, so that such a command keeps its meaning.

    Args:
        options: those of the run.
        folder: has a folder for each worker.
        named: whether `--data` has a NAME.
        counts_workers: whether the user has left the number of workers open.

    Raises:
        ConfigError: if no workload can be chosen.
    """
    from workloads import registry

    data = LocalData(options["data"], folder)
    count = min(data.count_workers(), spec.MAX_WORKERS)
    chosen: dict[str, Any] = {}
    content = f"folders for {format_quantity(count, 'worker')}"
    if is_default("workload") and not _takes_private_data(options["workload"], options["preset"]):
        if not count:
            find_worker_folders(data.name, folder, options["workers"])  # it raises the error
        kind, description, chosen["workload"] = recognise_content(data.list_folders(count))
        content = f"{description} in {content}"
        if is_default("preset"):
            chosen["preset"] = registry.suggest_preset(registry.load(chosen["workload"]), kind)
    if counts_workers and count not in (0, options["workers"]) and (chosen or not named or count < options["workers"]):
        chosen["workers"] = count
    if chosen:
        flags = " ".join(f"--{name} {value}" for name, value in chosen.items())
        click.echo(f"--data has {content}: using {flags}", err=True)
    return chosen


def _takes_private_data(workload: str, preset: str) -> bool:
    from workloads import registry

    return registry.find_layout(registry.load(workload).presets.get(preset)) is not None
