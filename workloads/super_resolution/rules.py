"""The options that do not suit super-resolution, and what differs from earlier versions."""

from __future__ import annotations

from neurofed.options.earlier_presets import EarlierPreset, omits_changed_values
from neurofed.transport.protocol import FROZEN_FILES, INTEGER_UPSCALERS
from workloads.rules import WorkerNeed, WorkloadConflict
from workloads.super_resolution.settings import Settings

CONFLICTS: tuple[WorkloadConflict[Settings], ...] = (
    WorkloadConflict(
        lambda _run, settings, setup: setup.baselines and settings.degradation == "shifted",
        "--baselines cannot pool images that each worker degrades in its own way: choose another workload.degradation",
    ),
)
WORKER_NEEDS: tuple[WorkerNeed[Settings], ...] = (
    WorkerNeed(
        INTEGER_UPSCALERS,
        lambda _run, settings: settings.integer_spikes,
        "cannot enlarge images with integer spikes",
        refused=True,
    ),
    WorkerNeed(
        INTEGER_UPSCALERS,
        lambda run, settings: run.data and not settings.integer_spikes,
        "would take the small images of pairs for originals",
    ),
    WorkerNeed(
        FROZEN_FILES,
        lambda _run, settings: settings.blocks and settings.bands,
        "cannot build a student with `bands`",
        refused=True,
    ),
    WorkerNeed(
        FROZEN_FILES,
        lambda run, _settings: omits_changed_values(run, "0.2"),
        "trains with its own, earlier values of the preset",
    ),
)
EARLIER_PRESETS = (
    EarlierPreset(
        "photos",
        (0, 2),
        {
            "student": "shipped:photos",
            "bands": "false",
            "optimizer": "adam",
            "lr": "1e-4",
            "regression": "1",
            "truth": "1",
            "psnr": "0",
            "degradation": "clean",
            "augment": "true",
            "size": "64",
            "batch_size": "16",
            "patches": "64",
            "own_patches": "8",
        },
    ),
)
