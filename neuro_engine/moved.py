"""Old import paths of modules that moved, and the import hook that keeps them working. `neurofed.moved` uses it too."""

from __future__ import annotations

import importlib
import sys
import warnings
from collections.abc import Mapping, Sequence
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import MappingProxyType, ModuleType

MOVED: Mapping[str, str] = MappingProxyType(
    {
        "neuro_engine.chip_file": "neuro_engine.chip.file",
        "neuro_engine.chip_schema": "neuro_engine.chip.schema",
        "neuro_engine.claim_table": "neuro_engine.studies.claim_table",
        "neuro_engine.claims": "neuro_engine.studies.claims",
        "neuro_engine.comparison": "neuro_engine.studies.comparison",
        "neuro_engine.convert_neurons": "neuro_engine.interop.convert_neurons",
        "neuro_engine.lif": "neuro_engine.neuron_parameters",
        "neuro_engine.nir_import": "neuro_engine.interop.nir_import",
        "neuro_engine.nir_neuron": "neuro_engine.interop.nir_neuron",
        "neuro_engine.profile": "neuro_engine.studies.profile",
        "neuro_engine.schedule.pictures": "neuro_engine.schedule.plots",
        "neuro_engine.sweep": "neuro_engine.studies.sweep",
        "neuro_engine.technology": "neuro_engine.chip.technology",
        "neuro_engine.engines.untraced": "neuro_engine.engines.no_compile",
        "neuro_engine.interop.call_counter": "neuro_engine.meter.counters",
        "neuro_engine.interop.counted_synapse": "neuro_engine.interop.rounding",
        "neuro_engine.interop.nir_differing": "neuro_engine.interop.nir_heterogeneous",
        "neuro_engine.interop.values": "neuro_engine.interop.recorded_graph",
        "neuro_engine.named": "neuro_engine.layer_names",
    }
)


class _MovedModuleFinder(MetaPathFinder, Loader):
    """Imports a module from its new place when a program asks for its old path, and warns."""

    def __init__(self) -> None:
        self.new_paths: dict[str, str] = {}
        self.emptied_packages: set[str] = set()

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if fullname in self.emptied_packages:
            return ModuleSpec(fullname, None, is_package=True)
        return ModuleSpec(fullname, self) if fullname in self.new_paths else None

    def exec_module(self, module: ModuleType) -> None:
        old, new = module.__name__, self.new_paths[module.__name__]
        message = f"{old} has moved: import {new} instead. Only public names are kept: see docs/python.md"
        warnings.warn(message, DeprecationWarning, stacklevel=2)
        sys.modules[old] = importlib.import_module(new)


def redirect_imports(moved: Mapping[str, str], emptied_packages: Sequence[str] = ()) -> None:
    """Keep old import paths working.

    Args:
        moved: the new path of each.
        emptied_packages: the packages that are gone, because their modules have moved to several others.
    """
    _FINDER.emptied_packages.update(emptied_packages)
    _FINDER.new_paths.update(moved)


_FINDER = _MovedModuleFinder()
sys.meta_path.insert(0, _FINDER)  # before the finder of a package that moved as a whole
redirect_imports(MOVED)
