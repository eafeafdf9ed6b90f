"""Reads the workers' folders before a run on this machine starts, and says what only their logs would show."""

from __future__ import annotations

import importlib.util
import logging
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from neurofed.errors import ConfigError, DataError
from neurofed.events.summary import one_line
from neurofed.local_fleet import LocalData
from neurofed.v1.control_pb2 import RunSpec
from workloads import registry
from workloads.data.private.content import read_content
from workloads.data.private.folder_files import KINDS
from workloads.data.private.groups import describe_groups, find_private_group
from workloads.data.private.listing import Layout, Listing, read_folder
from workloads.data.private.walk import Reason
from workloads.readers.videos import is_video

_MAX_LINE_CHARS = 1000
_LOG = logging.getLogger(__name__)


def check_examples(data: LocalData, run_spec: RunSpec, settings: object) -> list[str]:
    """Read each worker's folder as the worker will, and log warnings. Returns lines that say how they are read.

    Raises:
        ConfigError: if a folder is ambiguous, or too few workers have examples: the run would wait for them in vain.
            Also if the videos need PyAV, and it is not installed.
    """
    layout = registry.find_layout(settings) or Layout(())
    if layout.loader:
        return [_check_loaded(run_spec, settings, data.list_folders(run_spec.workers))]
    return _check_listings(data, run_spec, settings, layout)


def _check_listings(data: LocalData, run_spec: RunSpec, settings: object, layout: Layout) -> list[str]:
    listings: dict[Path, Listing] = {}
    unusable = []
    for folder in data.list_folders(run_spec.workers):
        try:
            listing = read_folder(folder, layout)
            if not layout.by_class:
                read_content(folder).find_usable_kind()  # a worker offers no folder whose labels it must refuse
        except OSError as error:
            unusable.append(f"{folder} cannot be read ({error.strerror})")
            continue
        except ConfigError as error:
            raise ConfigError(f"--data: {folder}: {error}") from None
        if listing.examples and listing.captions.problem and not (listing.captions.path and run_spec.min_workers):
            raise ConfigError(f"--data: {listing.captions.problem}")
        if listing.examples:
            listings[folder] = listing
        else:
            unusable.append(_describe_lack(folder, layout, listing))
    if len(listings) < (run_spec.min_workers or run_spec.workers):
        raise ConfigError(f"--data: {unusable[0]}: give each worker examples, for instance with `neurofed data split`")
    first = next(iter(listings))
    _require_video_decoder(run_spec.workload, settings, first / listings[first].examples[0].path)
    if advice := registry.advise_on_files(settings, first, listings[first].examples):
        _LOG.warning("%s", advice)
    for folder, listing in listings.items():
        for warning in listing.list_warnings():
            _LOG.warning("%s: %s", folder.name, one_line(warning, _MAX_LINE_CHARS))
    _warn_of_other_kinds(listings, layout)
    return _describe_reading(listings)


def _check_loaded(run_spec: RunSpec, settings: object, folders: list[Path]) -> str:
    """Load each folder here, where the user sees the errors of the workload's function, and the examples' values."""
    from workloads.torch_module.site_check import check_sites

    task = registry.load(run_spec.workload).prepare(settings, run_spec.seed)
    sites = check_sites(task, folders, replays=run_spec.replay > 0)
    for warning in (warning for site in sites for warning in site.warnings):
        _LOG.warning("%s", warning)
    return f"{sites[0].folder.name}: {sites[0].training} examples for training, {sites[0].held_out} held out"


def _require_video_decoder(workload: str, settings: object, path: Path) -> None:
    """Let the workload's reader refuse before a backbone is downloaded. That of a plug-in may not need PyAV."""
    if not is_video(path) or importlib.util.find_spec("av"):
        return
    if read := registry.create_file_reader(workload, settings):
        with suppress(DataError, OSError):
            read(path)


def _describe_reading(listings: Mapping[Path, Listing]) -> list[str]:
    """The layout of the first worker, and the groups of all."""
    folder, first = next(iter(listings.items()))
    lines = [f"layout of {folder.name}: {first.description}"]
    entries = [entry for listing in listings.values() for entry in listing.entries.values()]
    if groups := describe_groups(entries, first.options):
        lines.append(f"groups: {groups}")
    return [one_line(line, _MAX_LINE_CHARS) for line in lines]


def _describe_lack(folder: Path, layout: Layout, listing: Listing) -> str:
    text = f"{folder} has no {' or '.join(layout.kinds)}"
    if listing.describe_left_out((Reason.NO_LABEL, Reason.BESIDE_CLASSES)):
        text += " in folders of classes or in a table of labels"
    return text


def _warn_of_other_kinds(listings: Mapping[Path, Listing], layout: Layout) -> None:
    endings = frozenset().union(*KINDS.values())
    unread = [
        folder / path
        for folder, listing in listings.items()
        for path, (reason, ending) in listing.left_out.items()
        if reason == Reason.OTHER_FILE and ending in endings
    ]
    if unread:
        kinds = " and ".join(layout.kinds)
        _LOG.warning(
            "this run reads only %s, and leaves out other data (%d), such as %s", kinds, len(unread), unread[0]
        )


def require_separate_groups(data: LocalData, run_spec: RunSpec, settings: object) -> None:
    """Raise `ConfigError` if two workers have a group of the same name. Each would clip it alone."""
    layout = registry.find_layout(settings) or Layout(())
    owners: dict[str, Path] = {}
    for folder in data.list_folders(run_spec.workers):
        try:
            listing = read_folder(folder, layout)
        except (OSError, ConfigError):  # its worker cannot read it either, and says so
            continue
        trained = (one for one in listing.examples if not (listing.divided and one.held_out))
        for example in trained:
            group = find_private_group(listing.entries[example.path], listing.options)
            if group and owners.setdefault(group, folder) != folder:
                raise ConfigError(
                    f"--privacy {run_spec.privacy}: {owners[group].name} and {folder.name} both have the group "
                    f"{group!r}, so epsilon would not hold for it: move each group to one worker, as `neurofed data "
                    "split` does, or rename groups that only share their name"
                )
