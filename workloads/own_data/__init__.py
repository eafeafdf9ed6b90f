"""A worker's own folder of examples: what it contains, and which examples are held out. No other machine sees it."""

from workloads.data.private.class_names import alike, names_of, text_of
from workloads.data.private.examples import Array, Decode, Decoded, OwnData, TakesOwnData, reason_of
from workloads.data.private.listing import (
    CAPTIONS,
    HELD_OUT,
    KINDS,
    Example,
    Found,
    Layout,
    divisions,
    found_in,
    is_held_out,
    listed,
    may_be_data,
)

__all__ = [
    "CAPTIONS",
    "HELD_OUT",
    "KINDS",
    "Array",
    "Decode",
    "Decoded",
    "Example",
    "Found",
    "Layout",
    "OwnData",
    "TakesOwnData",
    "alike",
    "divisions",
    "found_in",
    "is_held_out",
    "listed",
    "may_be_data",
    "names_of",
    "reason_of",
    "text_of",
]
