"""The tables of the chapter "Privacy and attacks"."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from benchmarks.report.result_table import Table, format_whole
from neurofed import units

TABLES: Final[Mapping[str, Sequence[Table]]] = {
    "private_accuracy": (
        Table(
            "Test accuracy with five workers, three seeds",
            "measured",
            ("variant",),
            {"accuracy": "mean", "accuracy_spread": "standard deviation"},
            show=units.percent,
        ),
        Table(
            "CPU time of a run, s, three seeds",
            "measured",
            ("variant",),
            {"run_cpu_s": "mean", "run_cpu_s_spread": "standard deviation"},
            show=format_whole,
        ),
        Table(
            "AUC of membership inference on TrashNet, means of 12 models",
            "measured",
            ("variant",),
            {
                "head_auc": "head, calibrated",
                "unknown_auc": '"unknown", calibrated',
                "unknown_auc_uncalibrated": '"unknown", from one model',
            },
        ),
    ),
    "private_workers": (
        Table(
            "Accuracy after ten rounds, means of three seeds",
            "measured",
            ("workers", "variant", "noise"),
            {"epsilon": "epsilon", "accuracy_measured": "accuracy"},
        ),
    ),
    "byzantine": (
        Table(
            "Accuracy under each attack by a fifth of the workers",
            "measured",
            ("workers", "rule"),
            {
                name: name
                for name in (
                    "none",
                    "sign-flip",
                    "label-flip",
                    "noise",
                    "ipm",
                    "ipm-10",
                    "alie",
                    "min-max",
                    "scaling",
                    "nan",
                    "replay",
                )
            },
            show=units.percent,
        ),
        Table(
            "A fifth of the workers lie about their number of examples, and the aggregator checks the updates",
            "measured",
            ("workers", "defence", "sizes"),
            {"accuracy": "accuracy", "false_updates_passed": "false updates that passed"},
        ),
    ),
}
