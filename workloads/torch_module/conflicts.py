"""The options of a run that do not work with arguments of `define_workload`."""

from __future__ import annotations

from typing import Final

from workloads.rules import WorkloadConflict
from workloads.torch_module.settings import ModuleSettings
from workloads.traits import describe_settings


def _loads_folders(settings: ModuleSettings) -> bool:
    layout = describe_settings(settings).takes
    return bool(layout and layout.loader)


def _has_local_layers(settings: ModuleSettings) -> bool:
    return describe_settings(settings).has_local_layers


CONFLICTS: Final[tuple[WorkloadConflict[ModuleSettings], ...]] = (
    WorkloadConflict(
        lambda run, settings, _: run.data and run.selection in ("data-size", "utility") and _loads_folders(settings),
        "with load=, the workers report no sizes in advance, so --selection {run.selection} takes them to be equal",
        refused=False,
    ),
    WorkloadConflict(
        lambda run, settings, _: run.new_examples and _loads_folders(settings),
        "--new-examples counts files, but load= makes the examples of {run.workload}: use --every-s",
    ),
    WorkloadConflict(
        lambda run, settings, _: run.buffer and _has_local_layers(settings),
        "--buffer leaves the workers no time to score a model, and only they have the layers of local=: leave it out",
    ),
    WorkloadConflict(
        lambda run, settings, setup: setup.baselines and not run.data and _has_local_layers(settings),
        "--baselines would score the models without the layers of local=: use local data (--data), or leave it out",
    ),
    WorkloadConflict(
        lambda _run, settings, _: settings.last_sums and _has_local_layers(settings),
        "last_sums needs the same features on all clients, which local= rules out: remove one",
    ),
)
