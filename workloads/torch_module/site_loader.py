"""The user's `load` as the loader of a `Layout`. This module does not import torch."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from workloads.own_data import OwnData, parse_class_names
from workloads.torch_module.definition import ModuleDefinition

if TYPE_CHECKING:
    from workloads.torch_module.site_data import LoadedFolder


@dataclass(frozen=True, eq=False)
class SiteLoader:
    """A `workloads.data.private.listing.FolderLoader`.

    Attributes:
        get_workload: gives the workload, which is made after its settings and their loader.
        classes: the run's setting of that name.
        loaded: the newest result for each folder. The loaders of a workload share it.
    """

    get_workload: Callable[[], ModuleDefinition]
    classes: str = ""
    loaded: dict[Path, LoadedFolder] = field(default_factory=dict)

    def __getstate__(self) -> dict[str, object]:
        """The examples that this process has loaded do not travel with the workload."""
        return {**vars(self), "loaded": {}}

    def load(self, folder: Path, *, for_test: bool = False) -> OwnData:
        """See `FolderLoader`."""
        from workloads.torch_module.site_data import load_folder

        classes = parse_class_names(self.classes)
        self.loaded[folder] = load_folder(self.get_workload(), folder, classes, self.loaded.get(folder))
        return self.loaded[folder].to_own_data(folder, for_test=for_test)
