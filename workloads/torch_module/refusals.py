"""Refuses, before a run, what its module could not train or would score wrongly."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import torch

from neurofed.errors import ExampleError
from workloads.base import Batch
from workloads.settings import require
from workloads.torch_module.findings import Findings
from workloads.torch_module.prepared import list_names
from workloads.torch_module.survey import ExampleFacts, Examples


def check_class_lists(found: Findings) -> None:
    """Datasets that disagree on classes need a common list, which the outputs and the setting `classes` must fit."""
    data = found.workload.data
    require(
        not (data.class_conflict and found.has_class_targets and (found.has_shared_data or found.workload.load)),
        f"{data.class_conflict}, so the Datasets may contradict each other: give each Dataset, and each wrapper "
        "around one, an attribute `classes` with the common name of each number in its targets",
    )
    if not (data.class_note and found.has_shared_data and found.classifies):
        return
    require(
        found.adapted.outputs >= len(data.class_names),
        f"model: has only {found.adapted.outputs} outputs, but {data.class_note}. Add outputs, or correct the names",
    )
    is_reordered = found.listed_classes != data.class_names and set(found.listed_classes) == set(data.class_names)
    require(not is_reordered, f"setting 'classes' has another order: remove it; {data.class_note}")


def refuse_features_as_scores(found: Findings) -> None:
    """Refuse a classifier whose first output does not fit the classes, if an unused one does."""
    if not (found.unused_outputs and found.ranks_classes) or found.workload.own_loop:
        return
    classes = found.find_once("classes", found.count_classes)
    for unused in found.unused_outputs:
        require(
            unused.width != classes or found.adapted.outputs == classes,
            f"the first output of {found.prepared.name} has {found.adapted.outputs} values for {classes} classes, "
            f"and would leave {list_names(unused.parameters)} untrained: choose the scores, as with "
            "output=lambda outputs: outputs[-1]",
        )


def check_readout(found: Findings) -> None:
    """Refuse a classifier whose accuracy would be a guess, unless the user's `metrics` scores it."""
    if found.ranks_classes is not False and found.workload.metrics is None:
        found.prepared.require_readout()


def check_longest_readout(found: Findings, examples: Examples) -> None:
    """Refuse sequences that the loss reads otherwise than shorter ones, as `out[:20].mean(0)` does."""
    network, facts = found.get_network_with_time(found.prepared), examples.survey()
    if network is None or not facts or not found.classifies:
        return
    index = max(range(len(facts)), key=lambda index: facts[index].shapes)
    if (shapes := facts[index].shapes) <= found.example_spec.shapes:
        return
    readout = found.find_once(
        f"readout {shapes}", lambda: found.find_readout(replace(found.prepared, sample=examples.read([index])))
    )
    if readout != ("mean" if network.readout == "sum" else network.readout):
        raise ExampleError(
            "the loss reads the time steps of long sequences otherwise than those of test= or input_shape=: choose "
            "the scores with output=",
            f"{facts[index].name} has the shape {shapes[0]}",
        )


def check_smallest_batch(found: Findings, size: int, advice: str) -> None:
    """Refuse batches of one example, if the module cannot train on them."""
    require(
        found.trial.takes_one_example or size > 1 or bool(found.adapted.call.fixed_batch),
        f"{found.prepared.name} cannot train on one example, as a batch norm cannot: {advice}",
    )


def check_one_input(found: Findings, batch: Batch, option: str) -> None:
    """Refuse an option that takes batches apart, if the module gets several inputs."""
    require(
        torch.is_tensor(batch.inputs),
        f"{option}: needs one input for each example, but {found.prepared.name} takes several: remove it",
    )


def check_one_shape(facts: Sequence[ExampleFacts]) -> None:
    """Refuse `replay` for examples of several shapes. Each batch would be padded to another length."""
    if other := next((one for one in facts if one.shapes != facts[0].shapes), None):
        raise ExampleError(
            "replay needs examples of one shape, but their lengths or sizes differ: pad them to one, or remove replay",
            f"{facts[0].name} has the shape {facts[0].shapes[0]}, and {other.name} has {other.shapes[0]}",
        )
