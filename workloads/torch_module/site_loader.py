"""The user's `load` as the loader of a `Layout`. This module does not import torch."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from workloads.own_data import OwnData, parse_class_names

if TYPE_CHECKING:
    from workloads.torch_module.site_data import LoadedFolder


@dataclass(frozen=True, eq=False)
class SiteLoader:
    """A `workloads.data.private.listing.FolderLoader`.

    Attributes:
        function: the user's `load`.
        collate: the user's function of that name.
        classes: the run's setting of that name.
        loaded: the newest result for each folder. The loaders of a workload share it.
    """

    function: Callable[[Path], Any]
    collate: Callable[[list[Any]], Any] | None = None
    classes: str = ""
    loaded: dict[Path, LoadedFolder] = field(default_factory=dict)

    def load(self, folder: Path, *, for_test: bool = False) -> OwnData:
        """See `FolderLoader`."""
        from workloads.torch_module.site_data import load_folder

        classes = parse_class_names(self.classes)
        found = self.loaded[folder] = load_folder(self.function, folder, classes, self.collate, self.loaded.get(folder))
        takes_all = for_test and not found.is_divided
        own = OwnData(folder, [one._replace(held_out=True) for one in found.examples] if takes_all else found.examples)
        own.rows = found.rows
        return own
