"""What the product does otherwise than the newest release, on purpose. Empty these tables after a release."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import pytest

REFUSALS = {
    "no epsilon holds, because the model": "noise after an initial model that had none",
    "does not cover the workers' scores": "noise with --max-drop on the workers' scores",
    "cannot take the names of classes from the workers": "noise with --new-classes",
}
"""A part of the message, and what is refused."""


class Change(NamedTuple):
    """`may_affect` takes a row and the notes of its runs. `turn_off` takes the module of the pairs' test."""

    may_affect: Callable[[Mapping[str, str], str], bool]
    turn_off: Callable[[pytest.MonkeyPatch, Any], None]


def _keep_classes_unbalanced(patch: pytest.MonkeyPatch, checks: Any) -> None:
    to_run = checks.to_run

    def add_setting(row: Mapping[str, str]) -> Any:
        run = to_run(row)
        run.settings["class_sizes"] = "even"
        return run

    patch.setattr(checks, "to_run", add_setting)


def _replace(target: str, replacement: Callable[..., Any]) -> Callable[[pytest.MonkeyPatch, Any], None]:
    return lambda patch, _: patch.setattr(target, replacement)


CHANGES = {
    "balancing uneven classes": Change(lambda _, notes: "balances the classes" in notes, _keep_classes_unbalanced),
    "counting the classes under dp-examples": Change(
        lambda row, _: row["privacy"] == "dp-examples",
        _replace("workloads.pretrained.private.head.PrivateHead._estimate_offsets", lambda *_: None),
    ),
    "measuring the batch norms of a short run": Change(
        lambda row, _: row["norm"] == "batch",
        _replace("worker.trainer.Trainer._count_norm_rounds", lambda self, _: int(self.task.measures_norms)),
    ),
    # The third worker has two equal videos. They form one group, which the head refit leaves out together
    "grouping the copies of a file": Change(
        lambda row, _: row["workload"] == "tclsta" and row["image network"] not in ("conv3", "varied images"),
        _replace("workloads.data.private.listing.join_copies", lambda _, listing: listing),
    ),
    "keeping an initial model that is better": Change(
        lambda row, notes: row["initial"] != "no" and "continues from that of round 0" in notes,
        _replace("server.choice.guard.Guard.after_training", lambda *_: None),
    ),
}
