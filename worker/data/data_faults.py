"""Finds the examples of a folder that this worker may not read. A listing knows only their names and sizes."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

from workloads.data.private.content import FolderContent
from workloads.data.private.listing import Listing
from workloads.data.private.walk import LeftOut, Reason
from workloads.readers.clip_paths import find_source


def leave_out_unreadable(folder: Path, content: FolderContent) -> FolderContent:
    """The content of a folder without the examples that cannot be opened."""
    return content._replace(listings={kind: _leave_out(folder, found) for kind, found in content.listings.items()})


def count_unreadable(listing: Listing) -> int:
    """The number of files that a listing lacks because they are closed, empty, or links to nowhere."""
    return sum(why.reason == Reason.UNREADABLE or why.is_broken_link for why in listing.left_out.values())


def has_closed_folders(listing: Listing) -> bool:
    """Whether a listing lacks folders that cannot be opened. The number of their examples is not known."""
    return any(why.reason == Reason.CLOSED for why in listing.left_out.values())


def _leave_out(folder: Path, listing: Listing) -> Listing:
    closed: dict[str, LeftOut] = {}
    for example in listing.examples:
        paths = (find_source(folder / path) for path in (example.path, example.partner) if path)
        if error := next(filter(None, map(_find_open_error, paths)), ""):
            closed[example.path] = LeftOut(Reason.UNREADABLE, error)
    readable = [example for example in listing.examples if example.path not in closed]
    return replace(listing, examples=readable, left_out={**listing.left_out, **closed})


def _find_open_error(path: Path) -> str:
    if os.access(path, os.R_OK):
        return ""
    try:  # `access` is fast, but it ignores capabilities
        os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK))
    except OSError as error:
        return error.strerror or str(error)
    return ""
