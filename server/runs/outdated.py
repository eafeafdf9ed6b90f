"""Finds the options of a run that a worker of an older version cannot honour. Most such workers still take part."""

from __future__ import annotations

from typing import Any, Final

from neurofed.metrics import BALANCED_ACCURACY
from neurofed.options.compatibility import is_masked, protects_examples
from neurofed.options.earlier_presets import find_misread_values
from neurofed.options.plan import RunPlan
from neurofed.options.settings import key_to_field
from neurofed.transport.protocol import (
    CLASS_SCORES,
    FROZEN_FILES,
    LATER_SUMS,
    NOISY_SUMS,
    OWN_DATA,
    PARTITION_SIZES,
    PRESET_VALUES,
    ROUND_STATE,
)
from neurofed.v1.control_pb2 import RunSpec
from server.fleet.workers import Worker
from workloads import registry
from workloads.pretrained import frozen
from workloads.rules import WorkerNeed
from workloads.traits import describe_settings

_NEEDS_OF_OPTIONS: Final[tuple[WorkerNeed[Any], ...]] = (
    WorkerNeed(NOISY_SUMS, lambda run, _: protects_examples(run), "cannot add noise to its sums", refused=True),
    WorkerNeed(FROZEN_FILES, lambda _, settings: frozen.list_files(settings), "cannot get a backbone", refused=True),
    WorkerNeed(
        PARTITION_SIZES,
        lambda _, settings: describe_settings(settings).min_partition_size,
        "draws Dirichlet partitions without a least size",
        refused=True,
    ),
    WorkerNeed(OWN_DATA, lambda run, _: run.local_steps, "ignores --local-steps"),
    WorkerNeed(OWN_DATA, lambda run, _: run.late_layers, "ignores --late-layers"),
    WorkerNeed(OWN_DATA, lambda run, _: run.replay, "ignores --replay"),
    WorkerNeed(ROUND_STATE, lambda run, _: run.max_drop, "keeps the state of rounds that --max-drop refuses"),
    WorkerNeed(CLASS_SCORES, lambda run, _: run.max_drop_metric == BALANCED_ACCURACY, "reports no balanced accuracy"),
    WorkerNeed(
        ROUND_STATE,
        lambda run, _: run.strategy == "scaffold" and (run.updates or run.buffer),
        "keeps SCAFFOLD's control of updates that come too late",
    ),
    WorkerNeed(
        FROZEN_FILES, lambda run, _: run.new_classes and run.strategy == "scaffold", "cannot add a class to its control"
    ),
    WorkerNeed(ROUND_STATE, lambda run, _: is_masked(run) and run.equal_weights, "ignores --equal-weights"),
    WorkerNeed(
        ROUND_STATE, lambda run, _: is_masked(run) and run.data, "reports metrics that show its number of examples"
    ),
)


def is_refused(run: RunSpec, worker: Worker) -> bool:
    """Whether a worker is too old to take part at all. This is known before the run has a plan."""
    return bool(find_refusal(run, worker))


def find_refusal(run: RunSpec, worker: Worker) -> str:
    """The fault for which a worker gets neither a task nor a model of a run; empty if it has none."""
    return next((need.fault for need in _list_unmet_needs(run, worker) if need.refused), "")


def find_fallback(run: RunSpec, worker: Worker) -> dict[str, str]:
    """The settings with which a new run suits an older worker. They replace only values of the preset."""
    if run.initial:  # its weights fit only its own settings
        return {}
    given = set(map(key_to_field, run.settings))
    fallbacks = [need.fallback for need in _list_unmet_needs(run, worker) if given.isdisjoint(need.fallback)]
    return {name: value for fallback in fallbacks for name, value in fallback.items()}


def describe_outdated(run: RunSpec, worker: Worker, plan: RunPlan | None = None) -> str:
    """A line for the user that names the worker and what it does wrong in this run; empty if it is new enough."""
    subject = f"{worker.name} has neurofed {worker.version}"
    if refusal := find_refusal(run, worker):
        return f"{subject}, which {refusal}: update it to take part"
    faults = [need.fault for need in _list_unmet_needs(run, worker)]
    if plan and LATER_SUMS not in worker.capabilities:
        if plan.sums_in_bursts:
            faults.append("keeps all bursts from renewing their sums")
        if plan.sums_after_training:
            faults.append("can neither take part in the sums after training nor use their result")
    return f"{subject}, which {' and '.join(faults)}: update it" if faults else ""


def _list_unmet_needs(run: RunSpec, worker: Worker) -> list[WorkerNeed[Any]]:
    needs = (*_NEEDS_OF_OPTIONS, *registry.list_worker_needs(run.workload))
    lacking = [need for need in needs if need.capability not in worker.capabilities]
    unmet = [need for need in lacking if need.applies(run, registry.resolve_settings(run))]
    if PRESET_VALUES not in worker.capabilities and (misread := find_misread_values(run, worker.version)):
        name = min(misread)
        fault = f"has other values of the preset {run.preset}, such as workload.{name}={misread[name]}"
        unmet.append(WorkerNeed(PRESET_VALUES, lambda _run, _settings: True, fault, refused=True))
    return unmet
