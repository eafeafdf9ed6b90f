"""The tables of the chapter "The main job and the presets"."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from benchmarks.report.derived_rows import average
from benchmarks.report.result_table import Table, format_whole
from neurofed import units

_ACCURACIES: Final = Table(
    "Test accuracy", "measured", ("variant", "set"), {"accuracy": ""}, "seed", show=units.percent
)
_SKEW_RUN: Final = ("set", "split", "variant")
TABLES: Final[Mapping[str, Sequence[Table]]] = {
    "main_job": (
        Table("Accuracy on the test clips", "measured", ("variant",), {"accuracy": ""}, "seed", show=units.percent),
        Table(
            "Energy of all workers' chips",
            "modelled",
            ("variant",),
            {"energy_j_modelled": ""},
            "seed",
            show=units.energy,
        ),
    ),
    "suite.captions": (
        Table("Captions of the test clips; higher is better", "measured", ("variant",), {"cider": "CIDEr-D"}),
    ),
    "suite.images": (_ACCURACIES,),
    "suite.skew": (
        Table("Test accuracy", "measured", _SKEW_RUN, {"accuracy": ""}, "seed", show=units.percent),
        Table(
            "Test accuracy before the final head refit",
            "measured",
            _SKEW_RUN,
            {"accuracy_before_sums": ""},
            "seed",
            show=units.percent,
        ),
        Table(
            "Energy of the run",
            "modelled",
            _SKEW_RUN,
            {"training_j_modelled": "all workers"},
            show=units.energy,
            derive=average(*_SKEW_RUN),
        ),
        Table(
            "Uploads in the run",
            "measured",
            _SKEW_RUN,
            {"worker_bytes_up": "a worker"},
            show=lambda count: f"{count / 1e6:.1f} MB",
            derive=average(*_SKEW_RUN),
        ),
        Table("Peak memory, MiB", "measured", ("variant",), {"worker_peak_mib": "largest worker"}, show=format_whole),
    ),
    "suite.upscaling": (
        Table(
            "Scores on the test pairs; for LPIPS, lower is better",
            "measured",
            ("variant",),
            {"psnr_db": "PSNR, dB", "lpips": "LPIPS"},
        ),
    ),
    "suite.video": (_ACCURACIES,),
}
