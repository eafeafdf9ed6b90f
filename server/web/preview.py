"""What a run would do with the present workers, for the dialog "New run"."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from neurofed.options import spec
from neurofed.options.compatibility import protects_examples
from neurofed.options.settings import key_to_field
from neurofed.options.standing import is_standing
from neurofed.report.data import JsonObject
from neurofed.system.commands import adapt_commands
from neurofed.v1.control_pb2 import Announcement, RunSpec
from server.runs.announcements import NO_SUMS
from workloads import registry
from workloads.ignored_settings import ONLY_SIMULATED, find_ignored_settings
from workloads.traits import describe_settings

_TRAINING_SETTINGS: Final = frozenset(
    {"local_epochs", "optimizer", "momentum", "weight_decay", "label_smoothing", "augment"}
    | {"lr", "lr_schedule", "lr_drops", "lr_half_rounds", "joint_lr_factor"}
)
"""Only training rounds read these settings."""


def preview_run(run: RunSpec, announcements: Sequence[Announcement]) -> JsonObject:
    """The `announcements`, the number of `rounds` with a `rounds_note`, and a sentence for each `ignored` setting.

    The plan of a run needs its task, so this foresees it from the settings. Raises `ConfigError` for a wrong one.
    """
    settings = registry.resolve_settings(run)
    rounds, note = run.rounds or settings.rounds, ""
    ignored = {f"workload.{key}": reason for key, reason in find_ignored_settings(run, ONLY_SIMULATED).items()}
    if _may_skip_rounds(run, settings) and any(one.kind == NO_SUMS for one in announcements):
        note = "The run has these rounds only if it gets no head refit."
    elif _may_skip_rounds(run, settings):
        rounds, note = 0, "The head refit sets the whole model, so the run needs no rounds. Enter a number to add some."
        ignored |= dict.fromkeys(_list_training_choices(run), "without training rounds")
    return {
        "announcements": [
            {"kind": one.kind, "title": one.title, "text": adapt_commands(one.text)} for one in announcements
        ],
        "rounds": rounds,
        "rounds_note": note,
        "ignored": [f"{name} has no effect {reason}" for name, reason in ignored.items()],
    }


def _may_skip_rounds(run: RunSpec, settings: object) -> bool:
    traits = describe_settings(settings)
    starts_with_sums = traits.starts_with_sums and not (run.initial or protects_examples(run))
    return starts_with_sums and not traits.needs_training and spec.has_default_rounds(run) and not is_standing(run)


def _list_training_choices(run: RunSpec) -> list[str]:
    names = [f"workload.{key}" for key in sorted(run.settings) if key_to_field(key) in _TRAINING_SETTINGS]
    names += [f"strategy.{key}" for key in sorted(run.strategy_settings)]
    if run.strategy not in ("", spec.STRATEGIES[0]):
        names.append(f"the strategy {run.strategy}")
    return names
