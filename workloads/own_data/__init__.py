"""A worker's local folder of examples: what it contains, and which examples are held out. No other machine sees it."""

from workloads.data.private.class_names import find_similar_names, format_class_names, parse_class_names
from workloads.data.private.examples import Array, Decode, DecodeCache, OwnData, TakesOwnData, describe_read_error
from workloads.data.private.listing import (
    CAPTIONS,
    HELD_OUT,
    KINDS,
    Example,
    FolderSummary,
    Layout,
    find_splits,
    is_held_out,
    list_examples,
    summarize_folder,
)
from workloads.data.private.walk import may_be_data

# The released names of the same things
alike = find_similar_names
names_of = parse_class_names
text_of = format_class_names
Decoded = DecodeCache
reason_of = describe_read_error
Found = FolderSummary
found_in = summarize_folder
listed = list_examples
divisions = find_splits

__all__ = [
    "CAPTIONS",
    "HELD_OUT",
    "KINDS",
    "Array",
    "Decode",
    "DecodeCache",
    "Decoded",
    "Example",
    "FolderSummary",
    "Found",
    "Layout",
    "OwnData",
    "TakesOwnData",
    "alike",
    "describe_read_error",
    "divisions",
    "find_similar_names",
    "find_splits",
    "format_class_names",
    "found_in",
    "is_held_out",
    "list_examples",
    "listed",
    "may_be_data",
    "names_of",
    "parse_class_names",
    "reason_of",
    "summarize_folder",
    "text_of",
]
