"""Draws accuracy against rounds, bytes and joules from the results of `benchmarks.published`."""

from __future__ import annotations

import argparse
import json
from collections.abc import Mapping
from itertools import product
from pathlib import Path
from typing import Any

PARTITIONS: Mapping[str, Mapping[str, object]] = {
    "IID": {"partition": "iid"},
    "Dirichlet 0.1": {"partition": "dirichlet", "alpha": 0.1},
}
RULES = {
    "fedavg": "",
    "fedprox": "--set strategy.mu=0.1",
    "scaffold": "",
    "fedavgm": "--set strategy.momentum=0.5",
    "fedadam": "--set strategy.lr=0.01",
}
CODECS = {"dense": "", "top-k": "--codec top-k --set codec.down=top-k"}
_ROOT = Path(__file__).parents[2]
_AXES = ("rounds", "bytes up and down (counted)", "joules of chips and links (modelled)")


def variant_of(partition: str, rule: str, codec: str) -> str:
    """The name of a row."""
    return f"trade-off, {partition}, {rule}, {codec}"


def draw(result: Mapping[str, Any], picture: Path) -> None:
    """A row of three charts for each partition. A colour is a rule; dashes are compression."""
    from matplotlib.figure import Figure
    from matplotlib.ticker import EngFormatter, PercentFormatter

    curves = {row["variant"]: row.get("curve") for row in result["rows"]}
    figure = Figure((11, 6.5), layout="constrained")
    charts = figure.subplots(len(PARTITIONS), len(_AXES), sharex="col", sharey=True)
    for (row, partition), (colour, rule), codec in product(enumerate(PARTITIONS), enumerate(RULES), CODECS):
        if curve := curves.get(variant_of(partition, rule, codec)):
            rounds, style = range(1, len(curve["accuracy"]) + 1), f"C{colour}.{'-' if codec == 'dense' else '--'}"
            for chart, across in zip(charts[row], (rounds, curve["bytes"], curve["energy_j"]), strict=True):
                chart.plot(across, curve["accuracy"], style, label=f"{rule}, {codec}", linewidth=1.3, markersize=4)
                chart.grid(visible=True, alpha=0.3)
        charts[row, 0].set_ylabel(f"{partition}: accuracy (measured)")
    for chart, label in zip(charts[-1], _AXES, strict=True):
        chart.set_xlabel(label)
    charts[0, 0].yaxis.set_major_formatter(PercentFormatter(1, decimals=0))
    charts[0, 1].set_xscale("log")
    charts[0, 1].xaxis.set_major_formatter(EngFormatter("B"))
    figure.legend(
        *charts[0, 0].get_legend_handles_labels(), loc="outside upper center", ncols=len(RULES), frameon=False
    )
    figure.savefig(picture, dpi=110)


def main() -> None:
    """Draw the picture of the manual."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("results", type=Path, nargs="?", default=_ROOT / "benchmarks/records/published.json")
    options.add_argument("picture", type=Path, nargs="?", default=_ROOT / "docs/pictures/trade-off.png")
    chosen = options.parse_args()
    draw(json.loads(chosen.results.read_text()), chosen.picture)


if __name__ == "__main__":
    main()
