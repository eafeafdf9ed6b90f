"""The options that do not suit captioning, and what its workers need. A model on a backbone holds its words."""

from __future__ import annotations

from neurofed.options.compatibility import find_sums_obstacle
from neurofed.transport.protocol import ROUND_STATE
from neurofed.v1.control_pb2 import RunSpec
from workloads.rules import WorkerNeed, WorkloadConflict
from workloads.video_captioning.settings import Settings


def _sums_words(run: RunSpec, settings: Settings) -> bool:
    """Whether the workers must agree on the words of their captions in a round of sums."""
    return bool(settings.backbone and run.data) and not (run.initial or settings.vocabulary)


CONFLICTS: tuple[WorkloadConflict[Settings], ...] = (
    WorkloadConflict(
        lambda run, settings, _setup: _sums_words(run, settings) and find_sums_obstacle(run),
        "the workers agree on the words of their captions by exact, masked sums, which differential privacy, "
        "--buffer and robust strategies rule out: set workload.vocabulary to a file of words",
    ),
    WorkloadConflict(
        lambda run, settings, _setup: settings.backbone and run.initial,
        "--initial keeps the words of that model: it cannot learn others",
        refused=False,
    ),
    WorkloadConflict(
        lambda run, settings, _setup: settings.backbone and run.late_layers,
        "--late-layers has no effect: the backbone is frozen, and only one layer trains on the chip",
        refused=False,
    ),
)
WORKER_NEEDS: tuple[WorkerNeed[Settings], ...] = (
    WorkerNeed(
        ROUND_STATE,
        lambda _run, settings: settings.precision not in ("fp32", "bf16"),
        "clips and corrects gradients that still have their loss scale",
    ),
)
