"""The tables of the chapter "Other libraries"."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from benchmarks.report.derived_rows import count
from benchmarks.report.result_table import Table, format_hundredths
from neurofed import units

TABLES: Final[Mapping[str, Sequence[Table]]] = {
    "meter": (
        Table(
            "The share of a network that the meter counts",
            "counted",
            ("network",),
            {"operations": "of the operations of torch's FLOP counter", "neurons": "of the neurons"},
            show=units.percent,
        ),
        Table(
            "Energy of a step by the meter, relative to that of the converted network",
            "modelled",
            ("converted",),
            {"core20_28nm": "core20_28nm", "core32_28nm": "core32_28nm"},
        ),
        Table(
            "Energy by the two conventions of papers, "
            "relative to an independent count of firing rate x time steps x operations",
            "modelled",
            ("inputs",),
            {"first": "only binary spikes are additions", "second": "all spikes are additions"},
        ),
        Table(
            "Energy of unequal batches in one trace, relative to the sum of their energies",
            "modelled",
            ("batches", "chip"),
            {"together": "ratio"},
        ),
        Table("CPU time of a metered step relative to a plain one, median", "measured", ("timed",), {"ratio": "ratio"}),
        Table(
            "CPU time of a round of a recurrent network with 100 time steps, two clients of four batches, median",
            "measured",
            ("round",),
            {"cpu_s": "seconds", "over_by_hand": "relative to the hand-written loop"},
        ),
        Table(
            "CPU milliseconds of one step of that network, median",
            "measured",
            ("profiled",),
            {"forward_ms": "forward pass", "backward_ms": "backward pass", "afterwards_ms": "counting afterwards"},
        ),
    ),
    "interoperability": (
        Table(
            "Converted networks; NIR's tests also have ill-formed graphs",
            "counted",
            ("source",),
            {"rows": "networks", "passed": "with equal outputs"},
            derive=count("source", "difference", lambda difference: difference is not None and difference <= 1e-5),
        ),
        Table(
            "Spikes of the NIR paper's networks, against their recordings",
            "counted",
            ("network", "recorded_by"),
            {"spikes": "spikes", "different_spikes": "different"},
        ),
        Table(
            "Our exported classifiers in other libraries",
            "counted",
            ("source",),
            {"rows": "tried", "passed": "with our class on 99 % of the inputs"},
            derive=count("source", "equal_classes", lambda share: share is not None and share >= 0.99),
        ),
        Table(
            "Flower's strategies",
            "counted",
            ("source",),
            {"rows": "tried", "passed": "that train and evaluate"},
            derive=count("source", "works", bool),
        ),
        Table(
            "CPU time of a round with a hand-written neuron, s",
            "measured",
            ("network",),
            {"round_cpu_s": "NeuroFed", "plain_loop_cpu_s": "plain loop"},
            show=format_hundredths,
        ),
        Table("Length of a script that adds another algorithm", "counted", ("algorithm",), {"lines": "lines"}),
    ),
    "exports": (
        Table(
            "An export against `neurofed predict`",
            "measured",
            ("variant",),
            {
                "files": "files",
                "difference_points": "largest difference in a confidence, points",
                "predict_s": "`predict`, CPU s a file",
                "export_s": "export, CPU s a file",
                "graph_bytes": "size of the graph, bytes",
            },
        ),
    ),
    "from_ann": (
        Table(
            "Accuracy on CIFAR-10 (JPEG) by time steps",
            "measured",
            ("seed",),
            {**{f"steps_{2**n}": str(2**n) for n in range(7)}, "relu": "ReLU"},
            only={"max_spikes": 1},
            show=units.percent,
        ),
    ),
}
