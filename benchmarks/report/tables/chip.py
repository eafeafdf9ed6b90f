"""The tables of the chapter "The chip"."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from benchmarks.report.result_table import Table, format_hundredths, format_whole
from neurofed import units

TABLES: Final[Mapping[str, Sequence[Table]]] = {
    "paper_chip": (
        Table(
            "Energy of each engine without sparsity, relative to SpikingJelly's port",
            "modelled",
            ("network",),
            {"ratio": ""},
            "engine",
            show=format_hundredths,
        ),
        Table(
            "The paper's figures, quoted from a review, and ours",
            "modelled",
            ("figure", "unit", "basis"),
            {"theirs_quoted": "paper", "ours_modelled": "ours"},
        ),
        Table(
            "Time of a step by the quick formula, relative to the simulated schedule, for a range of core counts",
            "modelled",
            ("network", "cores"),
            {"least_ratio": "lowest", "most_ratio": "highest"},
            show=format_hundredths,
        ),
    ),
    "chip_model": (
        Table(
            "Cycles of a dense layer, 32x32 array",
            "modelled",
            ("layer", "dataflow"),
            {"scale_sim_measured": "SCALE-Sim", "ours_modelled": "NeuroFed"},
            show=format_whole,
        ),
        Table(
            "DRAM traffic that the chip saves in a training step against an A100, by the GPU's program",
            "modelled",
            ("network", "norm"),
            {"less": ""},
            "gpu_kernels",
            show=units.percent,
        ),
        Table(
            "Speed-up of 20 cores over one: with our plan, the best pipeline (search), and a greedy pipeline",
            "modelled",
            ("network", "waits_for_dram"),
            {"speedup": ""},
            "mapping",
            show=format_hundredths,
        ),
        Table(
            "One row of each engine in Verilog, compared with the Python model",
            "counted",
            ("row",),
            {"cases": "random cases", "mismatches": "mismatches"},
        ),
    ),
}
