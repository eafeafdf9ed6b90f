"""A worker's local folder of examples: what it contains, and which examples are held out. No other machine sees it."""

from workloads.data.private.caption_table import CAPTIONS
from workloads.data.private.class_names import find_similar_names, format_class_names, parse_class_names
from workloads.data.private.content import FolderSummary, summarize_folder
from workloads.data.private.examples import Array, Decode, DecodeCache, OwnData, TakesOwnData, describe_read_error
from workloads.data.private.folder_files import KINDS
from workloads.data.private.held_out import HELD_OUT, Example, is_held_out
from workloads.data.private.listing import Layout, find_splits, list_examples
from workloads.readers.file_names import may_be_data

__all__ = [
    "CAPTIONS",
    "HELD_OUT",
    "KINDS",
    "Array",
    "Decode",
    "DecodeCache",
    "Example",
    "FolderSummary",
    "Layout",
    "OwnData",
    "TakesOwnData",
    "describe_read_error",
    "find_similar_names",
    "find_splits",
    "format_class_names",
    "is_held_out",
    "list_examples",
    "may_be_data",
    "parse_class_names",
    "summarize_folder",
]
