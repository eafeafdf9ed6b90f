"""The held-out set of a shared folder in a run of an earlier version. No worker keeps a history of such a folder."""

from __future__ import annotations

from workloads.data.private.groups import find_plain_unit, find_stated_group
from workloads.data.private.held_out import Example, is_held_out
from workloads.data.private.listing import Listing
from workloads.data.private.walk import get_ending


def keep_earlier_sides(listing: Listing, *, knew_tables: bool) -> list[Example]:
    """The examples, of which only those stay held out that the earlier version has held out too.

    Args:
        listing: the folder as it is read today.
        knew_tables: whether that version has read all splits and groups of tables.
    """
    copied = {*listing.originals, *listing.originals.values()}

    def was_held_out(example: Example) -> bool:
        entry = listing.entries[example.path]
        if listing.divided and (knew_tables or listing.splits):
            return True
        is_track = entry.group and not find_stated_group(entry, listing.options)
        is_new_group = get_ending(entry.path) not in (".ppm", ".pgm") if is_track else not knew_tables
        return example.path not in copied and (not is_new_group or is_held_out(find_plain_unit(entry)))

    return [example._replace(held_out=example.held_out and was_held_out(example)) for example in listing.examples]
