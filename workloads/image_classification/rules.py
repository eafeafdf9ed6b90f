"""The options that do not suit image classification, and what differs from earlier versions."""

from __future__ import annotations

from neurofed.options.earlier_presets import EarlierPreset
from neurofed.options.settings import key_to_field
from neurofed.transport.protocol import MODEL_BASES
from workloads.image_classification.settings import Settings
from workloads.rules import WorkerNeed, WorkloadConflict

CONFLICTS: tuple[WorkloadConflict[Settings], ...] = (
    WorkloadConflict(
        lambda _run, settings, _setup: settings.recipe == "gradual" and not settings.fine_tune,
        "workload.recipe has no effect without workload.fine_tune",
        refused=False,
    ),
)
WORKER_NEEDS: tuple[WorkerNeed[Settings], ...] = (
    WorkerNeed(
        MODEL_BASES,
        lambda run, settings: settings.recipe == "gradual" and "recipe" in map(key_to_field, run.settings),
        "does not know the setting recipe",
        refused=True,
    ),
    # Both recipes train the same network, so their updates can be averaged
    WorkerNeed(MODEL_BASES, lambda _, settings: settings.recipe == "gradual", "fine-tunes with recipe=direct"),
)
EARLIER_PRESETS = (EarlierPreset("fine-tuned", (0, 4), {"recipe": "direct"}, implied=("recipe",)),)
