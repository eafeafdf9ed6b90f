"""What the product does otherwise than the newest release, on purpose. Empty these tables after a release."""

from __future__ import annotations

from collections.abc import Callable, Mapping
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


CHANGES = {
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
        lambda row, notes: row["initial"] != "no" and "continues from that of round 0" in notes,
        _replace("server.choice.guard.Guard.after_training", lambda *_: None),
    ),
}
