"""The options that do not suit TCLSTA, and what differs from earlier versions."""

from __future__ import annotations

from neurofed.options.earlier_presets import EarlierPreset, omits_changed_values
from neurofed.transport.protocol import LATER_SUMS, VALIDATED_SUMS
from workloads.rules import WorkerNeed, WorkloadConflict
from workloads.tclsta.settings import Settings

CONFLICTS: tuple[WorkloadConflict[Settings], ...] = (
    WorkloadConflict(
        lambda run, settings, _setup: (
            run.new_classes
            and settings.backbone
            and not settings.fine_tune
            and settings.start == "ridge"
            and (run.initial or run.replay)
        ),
        "--new-classes needs new sums for the linear heads on tclsta's backbone, but these would "
        "replace what --initial or --replay keeps: leave that option out",
    ),
    # Stored models of `conv3` have no batch norm, whatever their setting says
    WorkloadConflict(
        lambda run, settings, _setup: "norm" in run.settings and settings.norm == "batch" and settings.model == "conv3",
        "workload.norm has no effect on the model conv3 of tclsta: choose another workload.model",
        refused=False,
    ),
)
WORKER_NEEDS: tuple[WorkerNeed[Settings], ...] = (
    WorkerNeed(
        LATER_SUMS,
        lambda run, settings: settings.features != "coarse" or omits_changed_values(run, "0.3"),
        "cannot compute today's features of a clip",
        refused=True,
    ),
    WorkerNeed(VALIDATED_SUMS, lambda _run, settings: settings.fine_tune, "cannot fine-tune on videos", refused=True),
)
EARLIER_PRESETS = (
    EarlierPreset(
        "pretrained",
        (0, 3),
        {
            "features": "coarse",
            "frames": "8",
            "hidden": "32",
            "temporal": "lstm",
            "collaboration": "both",
            "local_epochs": "3",
            "lr_schedule": "constant",
        },
        implied=("features",),
    ),
)
