"""The options that do not suit interpolation, whose model is a mean of statistics."""

from __future__ import annotations

from neurofed.options.compatibility import ADAPTIVE_RULES
from workloads.interpolation.settings import Settings
from workloads.rules import WorkloadConflict

CONFLICTS: tuple[WorkloadConflict[Settings], ...] = (
    WorkloadConflict(
        lambda run, _settings, _setup: run.strategy in ADAPTIVE_RULES,
        "--strategy {run.strategy} rescales each value, which destroys the statistics that interpolation "
        "collects: use fedavg",
    ),
    WorkloadConflict(
        lambda run, _settings, _setup: run.initial and not run.max_drop,
        "--initial has no effect on the training: each round of interpolation collects its statistics anew",
        refused=False,
    ),
    WorkloadConflict(
        lambda run, _settings, _setup: run.late_layers,
        "--late-layers has no effect: the model of interpolation has one layer",
        refused=False,
    ),
)
