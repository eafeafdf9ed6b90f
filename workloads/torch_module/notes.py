"""The notes that tell a user how a run treats their module."""

from __future__ import annotations

from collections.abc import Iterator

from neuro_engine.interop.adapted_module import ScoreNetwork
from neuro_engine.interop.adapter import needs_calibration
from workloads.torch_module.findings import Findings, count_labels
from workloads.torch_module.prepared import list_names

_LAYOUT_WORDS = {"time-first": "(T, B, ...)", "batch-first": "(B, ...)", "step": "one time step in each call"}
_READOUT_WORDS = {
    "sum": "the spike counts",
    "mean": "the mean over time",
    "last": "the last time step",
    "max": "the maximum over time",
}


def list_module_notes(found: Findings) -> list[str]:
    """How the run differs from a plain loop over the module, and what its accuracy means."""
    notes, name = [*found.prepared.notes, *found.trial.notes], found.prepared.name
    notes += found.workload.data.list_notes()
    if found.workload.local:
        notes.append(
            "each client scores the model with its own local layers: to use it, choose one, as with run.model(client=0)"
        )
    notes += _describe_unused_outputs(found)
    notes += _describe_scores(found)
    if needs_calibration(found.adapted.network):
        inputs = ", on random inputs: pass some public examples as test=" if found.workload.test is None else ""
        notes.append(f"the gains of the new spiking layers are calibrated first{inputs}")
    if size := found.adapted.call.fixed_batch:
        notes.append(f"{name} takes only batches of {size}: repeated examples fill the last one")
    elif not found.trial.takes_one_example:
        notes.append(f"{name} cannot train on one example: a last batch of one joins the batch before")
    if found.has_class_targets and not found.keeps_targets and found.workload.metrics is None:
        notes += _describe_accuracy(found)
    return notes


def _describe_scores(found: Findings) -> Iterator[str]:
    """Where the time steps are, and how they become scores."""
    network, name = found.adapted.network, found.prepared.name
    if not (isinstance(network, ScoreNetwork) and network.time_axis is not None and found.classifies):
        return
    takes = _LAYOUT_WORDS[found.adapted.layout]
    where = "" if found.adapted.layout == "step" else f", and returns its time steps on axis {network.time_axis}"
    scores = _READOUT_WORDS[network.readout]
    if found.workload.loss or found.workload.own_loop:
        yield f"{name} takes {takes}{where}; the accuracy takes {scores}"
    else:
        cause = ", because the output is no spikes" if network.readout == "mean" else ""
        yield f"{name} takes {takes}{where}; the loss is the cross-entropy of {scores}{cause}"


def _describe_unused_outputs(found: Findings) -> Iterator[str]:
    names = list(dict.fromkeys(name for unused in found.unused_outputs for name in unused.parameters))
    if names:
        use = "scores" if found.workload.own_loop else "trains and scores"
        yield (
            f"the run {use} the first output of {found.prepared.name}, which does not depend on "
            f"{list_names(names)}: to choose another, pass output="
        )


def _describe_accuracy(found: Findings) -> Iterator[str]:
    if found.ranks_classes is False:
        yield "loss= does not take each output for a class, so the run has no accuracy: compute one in metrics="
    elif found.ranks_classes is None and found.adapted.outputs > _count_test_classes(found):
        yield (
            f"the accuracy takes each of the {found.adapted.outputs} outputs for a class, but the test set has "
            "fewer classes: for a population code, compute it in metrics="
        )


def _count_test_classes(found: Findings) -> int:
    if found.workload.test is None:  # made-up examples tell nothing
        return found.adapted.outputs
    return count_labels(found.workload.data.test)
