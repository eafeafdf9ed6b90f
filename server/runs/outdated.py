"""Finds the options of a run that a worker of an older version cannot honour. Most such workers still take part."""

from __future__ import annotations

from typing import Any, Final

from neurofed.metrics import BALANCED_ACCURACY
from neurofed.options.compatibility import is_masked, protects_examples
from neurofed.options.cost_rule import CostRule, find_cost_rule
from neurofed.options.earlier_presets import find_misread_values
from neurofed.options.plan import RunPlan
from neurofed.options.preset_values import list_changed_texts
from neurofed.options.reading_rules import NEWEST_RULES, ReadingRules
from neurofed.options.settings import key_to_field
from neurofed.transport.protocol import (
    CLASS_SCORES,
    FROZEN_FILES,
    LATER_SUMS,
    LOCAL_TEXTS,
    NOISY_SUMS,
    OWN_DATA,
    PARTITION_SIZES,
    PRESET_VALUES,
    ROUND_STATE,
    STATED_RULES,
)
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.fleet_pb2 import LABEL_KIND_CLASSES, LABEL_KIND_NONE
from server.fleet.workers import Worker
from server.own_data import Participants
from workloads import registry
from workloads.pretrained import frozen
from workloads.rules import WorkerNeed
from workloads.traits import describe_settings

_NEEDS_OF_OPTIONS: Final[tuple[WorkerNeed[Any], ...]] = (
    WorkerNeed(
        NOISY_SUMS, lambda run, _: protects_examples(run), "cannot add privacy noise to its updates", refused=True
    ),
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
_MISREAD_CAPTIONS: Final = {
    ReadingRules.V0_7: "the columns split and group of captions",
    ReadingRules.V0_8: "stated columns and nested cells of captions",
}
_MISREAD_VIDEO_LABELS: Final = {
    ReadingRules.V0_6: "time ranges",
    ReadingRules.V0_7: "transcripts and exports of annotation tools",
    ReadingRules.V0_8: "some exports of ELAN",
    ReadingRules.V0_9: "the lists and groups of UCF101 and HMDB51",
}
"""What each version of the reading rules has changed most."""


def is_refused(run: RunSpec, worker: Worker, rules: int = NEWEST_RULES) -> bool:
    """Whether a worker is too old to take part at all. This is known before the run has a plan."""
    return any(need.refused for need in (*_list_unmet_needs(run, worker), *_list_reading_needs(run, worker, rules)))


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


def describe_outdated(run: RunSpec, worker: Worker, plan: RunPlan | None = None, rules: int = NEWEST_RULES) -> str:
    """A line for the user that names the worker and what it does wrong in this run; empty if it is new enough."""
    subject = f"{worker.name} has neurofed {worker.version}"
    needs = [*_list_unmet_needs(run, worker), *_list_reading_needs(run, worker, rules)]
    if refusal := next((need.fault for need in needs if need.refused), ""):
        return f"{subject}, which {refusal}: update it to take part"
    faults = [need.fault for need in needs]
    if plan and LATER_SUMS not in worker.capabilities:
        if plan.sums_in_bursts:
            faults.append("prevents the head refit of all training cycles")
        if plan.sums_after_training:
            faults.append("can neither take part in the final head refit nor use its result")
    return f"{subject}, which {' and '.join(faults)}: update it" if faults else ""


def describe_earlier_costs(run: RunSpec, worker: Worker, run_rule: str) -> str:
    """A line for the user if a worker models its costs by an earlier rule than the run; otherwise empty."""
    if not run.trace or CostRule.from_version(worker.version) is CostRule.V0_8:
        return ""
    if find_cost_rule(run_rule, CostRule.V0_8, run.chip or worker.chip) is CostRule.V0_7:
        return ""
    return (
        f"{worker.name} has neurofed {worker.version}, which models all activations in DRAM, so its energy and chip "
        "time can be too high for this run: update it"
    )


def _list_unmet_needs(run: RunSpec, worker: Worker) -> list[WorkerNeed[Any]]:
    needs = (*_NEEDS_OF_OPTIONS, *registry.list_worker_needs(run.workload))
    lacking = [need for need in needs if need.capability not in worker.capabilities]
    unmet = [need for need in lacking if need.applies(run, registry.resolve_settings(run))]
    if PRESET_VALUES not in worker.capabilities and (misread := find_misread_values(run, worker.version)):
        name = min(misread)
        fault = f"has other values of the preset {run.preset}, such as workload.{name}={misread[name]}"
        unmet.append(WorkerNeed(PRESET_VALUES, lambda _run, _settings: True, fault, refused=True))
    if PRESET_VALUES in worker.capabilities and LOCAL_TEXTS not in worker.capabilities:
        unmet += _list_needs_of_texts(run)
    return unmet


def _list_reading_needs(run: RunSpec, worker: Worker, rules: int) -> list[WorkerNeed[Any]]:
    """A worker up to 0.7 reads its videos' tables by its own rules.

    It does not report its tables. So it is refused only if its offer shows a misreading, and is otherwise named.
    """
    if not run.data or STATED_RULES in worker.capabilities:
        return []
    layout = registry.find_layout(registry.resolve_settings(run))
    offer = Participants.from_run(run).select_offers([worker]).get(worker.name)
    if not layout or not offer or "clips" not in layout.kinds or not (layout.captioned or layout.by_class):
        return []
    own = ReadingRules.from_version(worker.version)
    changes = _MISREAD_CAPTIONS if layout.captioned else _MISREAD_VIDEO_LABELS
    # Workers of 0.6 and 0.7 follow the earlier rules for time ranges
    differing = [
        text for since, text in changes.items() if own < since <= rules or max(rules, ReadingRules.V0_6) < since <= own
    ]
    if not differing:
        return []
    lacks_labels = offer.labels == LABEL_KIND_NONE or (layout.captioned and offer.labels == LABEL_KIND_CLASSES)
    if own < rules and lacks_labels:
        fault = f"finds no {'captions' if layout.captioned else 'classes'} in its data by its older reading rules"
        return [WorkerNeed(STATED_RULES, lambda _run, _settings: True, fault, refused=True)]
    fault = f"reads {differing[0]} differently from this run, if its data have any"
    return [WorkerNeed(STATED_RULES, lambda _run, _settings: True, fault)]


def _list_needs_of_texts(run: RunSpec) -> list[WorkerNeed[Any]]:
    """With Python 3.12 or newer, version 0.7 gives the texts of `define_workload` their defaults."""
    given = set(map(key_to_field, run.settings))
    names = [name for name in list_changed_texts(run.workload, run.preset) if name not in given]
    if not names or not describe_settings(registry.resolve_settings(run)).is_users_module:
        return []
    fault = f"may ignore the plug-in's {', '.join(names)}, unless the run has --set workload.{names[0]}=VALUE"
    return [WorkerNeed(LOCAL_TEXTS, lambda _run, _settings: True, fault, refused=True)]
