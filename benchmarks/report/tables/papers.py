"""The tables of the chapter "The papers' parts"."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from benchmarks.report.result_table import Table, format_hundredths
from neurofed import units

TABLES: Final[Mapping[str, Sequence[Table]]] = {
    "paper_parts": (
        Table(
            "Each part on its control; `last` and `first` are Fréchet distances, where lower is better",
            "measured",
            ("part", "score"),
            {"without": "without", "with": "with", "gain_by_seed": "gain with each seed"},
            show=format_hundredths,
        ),
        Table(
            "Noisy digits: Fréchet distances in a classifier's last and first features",
            "measured",
            ("variant",),
            {"last": "last", "first": "first", "psnr_db": "PSNR, dB", "read_rightly": "share classified correctly"},
            show=format_hundredths,
            derive=lambda rows: [row for row in rows if "last" in row],
        ),
        Table(
            "Captions with the right direction",
            "measured",
            ("variant",),
            {"accuracy": "share"},
            show=units.percent,
            derive=lambda rows: [row for row in rows if row.get("variant", "").startswith("direction")],
        ),
    ),
}
