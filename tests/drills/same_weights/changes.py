"""What the product does otherwise than the newest release, on purpose. Empty these tables after a release."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Mapping
from types import ModuleType
from typing import Any, NamedTuple

import pytest

Switch = Callable[[pytest.MonkeyPatch, Any], None]
REFUSALS = {
    "no epsilon holds, because the model": "noise after an initial model that had none",
    "does not cover the workers' scores": "noise with --max-drop on the workers' scores",
    "cannot take the names of classes from the workers": "noise with --new-classes",
}
"""A part of the message, and what is refused."""


class Change(NamedTuple):
    """`may_affect` takes a row and the notes of its runs. `turn_off` takes the module of the pairs' test."""

    may_affect: Callable[[Mapping[str, str], str], bool]
    turn_off: Switch


def _set(**settings: str) -> Switch:
    def turn_off(patch: pytest.MonkeyPatch, checks: Any) -> None:
        to_run = checks.to_run

        def add_settings(row: Mapping[str, str]) -> Any:
            run = to_run(row)
            run.settings.update(settings)
            return run

        patch.setattr(checks, "to_run", add_settings)

    return turn_off


def _replace(target: str, replacement: Callable[..., Any]) -> Switch:
    return lambda patch, _: patch.setattr(target, replacement)


def _load_released(module: str) -> ModuleType:
    """A module of the upscalers in the newest release. It imports today's other modules."""
    from support.releases import COMMITS, ROOT  # the release, which imports this file too, lacks it

    path = f"{list(COMMITS.values())[-1]}:workloads/super_resolution/{module}.py"
    loaded = ModuleType(module)
    exec(subprocess.check_output(["git", "show", path], cwd=ROOT), vars(loaded))
    return loaded


def _update_upscalers_as_released(patch: pytest.MonkeyPatch, _checks: Any) -> None:
    """The release's Muon also gets no centred gradients, because it is another class."""
    upscalers = "workloads.super_resolution"
    hold = _load_released("integer/graph").GraphConv.hold_for_each_tap
    patch.setattr(f"{upscalers}.integer.graph.GraphConv.hold_for_each_tap", hold, raising=False)
    local_mean = _load_released("photos/latent").local_mean  # today's sums its gradient in another order
    patch.setattr(f"{upscalers}.integer.imdn.local_mean", local_mean)
    patch.setattr(f"{upscalers}.integer.imdn.ConvertedConv", _load_released("integer/imdn").ConvertedConv)
    patch.setattr(f"{upscalers}.esrgan.model.SpikingEsrgan", _load_released("esrgan/model").SpikingEsrgan)
    patch.setattr(f"{upscalers}.common.base_task.Muon", _load_released("common/muon").Muon)


CHANGES = {
    "the order of sums in the upscalers' update, and their centred gradients": Change(
        lambda row, _: row["workload"] == "super-resolution", _update_upscalers_as_released
    ),
    "balancing uneven classes": Change(lambda _, notes: "balances the classes" in notes, _set(class_sizes="even")),
    "counting the classes under dp-examples": Change(
        lambda row, _: row["privacy"] == "dp-examples",
        _replace("workloads.pretrained.private.head.PrivateHead._estimate_offsets", lambda *_: None),
    ),
    "measuring the batch norms of a short run": Change(
        lambda row, _: row["norm"] == "batch",
        _replace("worker.trainer.Trainer._count_norm_rounds", lambda self, _: int(self.task.measures_norms)),
    ),
    "the head on two stages of resnet18-counts": Change(
        lambda row, _: row["image network"] == "resnet18-counts", _set(head="last-stage")
    ),
    "keeping an initial model that is better": Change(
        lambda row, notes: row["initial"] != "no" and "keeps the model of round 0" in notes,
        _replace("server.choice.selection.ModelSelection._decide_cycle", lambda *_: None),
    ),
}
