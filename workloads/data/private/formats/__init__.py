"""The formats in which a folder's labels come. Each module here is one format, and imports no other.

A module has a `FORMAT`: a `TableFormat` for files with labels, or a `ListFormat` for a published data set. It is found
by being in this package, so no list names it. Folders of classes and plain tables need no module here.

A format turns its files into rows of file, label, split, group and time range. Groups, held-out sets, checks and splits
use only these rows, so a new format cannot change how other folders are read. The groups of Roboflow's copies and of
UCF101 follow from the names of files and not from a format, so no format changes what differential privacy covers.
"""

from __future__ import annotations

import functools
import importlib
import pkgutil
from collections.abc import Iterable, Sequence
from typing import TypeVar

from neurofed.errors import ConfigError
from workloads.data.private.labels.file_index import Naming
from workloads.data.private.labels.plain_table import PLAIN_TABLE
from workloads.data.private.labels.table_files import TableFile, TableFormat
from workloads.data.private.published import ListFormat
from workloads.data.private.reading_options import ReadingOptions, advise_option

_Format = TypeVar("_Format", TableFormat, ListFormat)


@functools.cache
def load_formats() -> tuple[TableFormat | ListFormat, ...]:
    """All formats, in the order of their modules' names, and then the plain table."""
    names = sorted(module.name for module in pkgutil.iter_modules(__path__))
    return *(importlib.import_module(f"{__name__}.{name}").FORMAT for name in names), PLAIN_TABLE


def list_formats(kind: type[_Format]) -> list[_Format]:
    """The formats of one kind."""
    return [one for one in load_formats() if isinstance(one, kind)]


def list_namings() -> list[Naming]:
    """The namings of all formats, for a `FileIndex`."""
    return [naming for one in list_formats(TableFormat) for naming in one.namings]


def check_format_option(options: ReadingOptions) -> None:
    """Raise `ConfigError` if the option `format` names none."""
    names = [one.name for one in load_formats()]
    if options.format not in ("", *names):
        raise ConfigError(f"expected one of {', '.join(names)} for the option format, got {options.format!r}")


def find_table_format(file: TableFile) -> TableFormat | None:
    """The format of a file. It is a plain table only if no other format matches.

    Raises:
        ConfigError: if two formats match.
        DataError: if the file is damaged.
        OSError: if it cannot be read.
    """
    matching = [one for one in list_formats(TableFormat) if one.matches(file)]
    return choose_format([one for one in matching if one is not PLAIN_TABLE] or matching, file.path, file.options)


def choose_format(matching: Sequence[_Format], what: str, options: ReadingOptions) -> _Format | None:
    """The only format that matches `what`, or the stated one among several. Raises `ConfigError` if that is open."""
    chosen = [one for one in matching if one.name == options.format] or matching
    if len(chosen) > 1:
        raise ConfigError(f"{what} fits several formats: {advise_on_formats(one.name for one in chosen)}")
    return chosen[0] if chosen else None


def advise_on_formats(names: Iterable[str]) -> str:
    """The option that chooses each of some formats."""
    return "; ".join(f"for {name}, {advise_option('format', name)}" for name in names)
