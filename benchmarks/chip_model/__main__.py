"""The chip's cost model: comparison with SCALE-Sim, RTL and a GPU's DRAM traffic, its speed, and scaling to 20 cores.

Rules that hold for every cost are tests in `tests/property`, not rows here. For example, executed operations equal the
number of non-zeros, no cost is below the roofline, and costs add up. All figures are modelled, except the seconds and
the figures of SCALE-Sim.
"""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

from support import chip_rtl
from support.chip_golden import compute_golden_costs
from support.results import finish, make_parser, must

from benchmarks.chip_model import counts, figures
from neuro_engine.cost.gpu import Variant
from neuro_engine.cost.networks.shape import BATCH_NORMS
from neuro_engine.studies.claims import DRAM_BAND
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC

Rows = list[dict[str, Any]]


def main() -> None:
    """Run the benchmark, or write the golden costs."""
    options_of = make_parser(__doc__)
    options_of.add_argument("--golden", type=Path, metavar="FILE", help="write the costs that tests compare with")
    options = options_of.parse_args()
    if options.golden:
        write_atomically(options.golden, (json.dumps(compute_golden_costs(), indent=1) + "\n").encode(), PUBLIC)
        return
    speed = speed_musts(options.quick)  # first, because nothing is cached yet
    results = [scale_sim(), rows_in_rtl(options.quick), same_bits(options.quick), measure_scaling()]
    rows = [row for found, _ in results for row in found] + measure_traffic() + figures.efficiency_rows()
    musts = [entry for _, found in results for entry in found] + speed
    finish("chip_model", options, [counts.SEED], rows, musts)


def speed_musts(quick: bool) -> Rows:
    """Time that reports take."""
    points = 50 if quick else 1000
    return [
        must("report of SEW-ResNet-18 on 20 cores, CPU s", figures.profile_cpu_s(), "<=", 2.0),
        must(f"sweep of {points} chips, CPU s", figures.sweep_cpu_s(points), "<=", 60.0),
    ]


def scale_sim() -> tuple[Rows, Rows]:
    """Cycles in dense mode, compared with SCALE-Sim."""
    rows = counts.scale_sim()
    off = max(abs(row["ours_modelled"] - row["scale_sim_measured"]) for row in rows)
    return rows, [must("six SCALE-Sim counts, greatest deviation, cycles", off, "==", 0)]


def rows_in_rtl(quick: bool) -> tuple[Rows, Rows]:
    """Random cases for one row of each engine, with both costs of an empty word."""
    cases, rows, musts = 50 if quick else 3000, [], []
    here = shutil.which(chip_rtl.SIMULATOR) is not None
    for engine, row in chip_rtl.ROWS.items():
        found = [row(cases, empty=empty) for empty in (1, 2)] if here else []
        ran = sum(len(lines) for lines, _ in found) if here else None
        differ = sum(chip_rtl.count_mismatches(*lines) for lines in found) if here else None
        reason = "" if here else f"needs the program {chip_rtl.SIMULATOR}"
        rows.append({"row": engine, "cases": ran, "mismatches": differ, "reason": reason})
        musts.append(must(f"{engine.upper()} row in RTL, random cases", ran, ">=", 3000))
        musts.append(must(f"{engine.upper()} row in RTL, mismatches", differ, "==", 0))
    return rows, musts


def same_bits(quick: bool) -> tuple[Rows, Rows]:
    """Whether training gives the same weights on one core and on twenty."""
    rows = [{"chip": chip, "sha256": counts.weights_sha256(chip, 2 if quick else 8)} for chip in counts.TRAINED_ON]
    same = float(len({row["sha256"] for row in rows}) == 1)
    return rows, [must("weights of 1 core equal those of 20 bit for bit", same, "==", 1.0)]


def measure_scaling() -> tuple[Rows, Rows]:
    """Speed-up of twenty cores over one."""
    rows: Rows = []
    musts: Rows = []
    for name, aim in figures.SCALED_NETWORKS.items():
        found = figures.scaling_rows(name)
        rows += found
        for row in found:
            if row["mapping"] == "plan" and not row["waits_for_dram"]:
                musts.append(must(f"{name}, 20 cores over 1, DRAM not waited for", row["speedup"], ">=", aim))
    pairs = zip(rows[1::3], rows[2::3], strict=True)
    least = min(found["speedup"] / baseline["speedup"] for found, baseline in pairs)
    return rows, [*musts, must("search over greedy mapping, least gain", least, ">=", 1.0)]


def measure_traffic() -> Rows:
    """DRAM bytes compared with a GPU's, and the number of networks in the claimed range. This has no target."""
    rows = figures.dram_rows()
    chosen = [row for row in rows if row["gpu_kernels"] == Variant.FUSED.value and row["norm"] not in BATCH_NORMS]
    inside = sum(row["band"] == "inside" for row in chosen)
    band = {"band": DRAM_BAND, "gpu_kernels": Variant.FUSED.value, "without_batch_norm": len(chosen), "inside": inside}
    return [*rows, band]


if __name__ == "__main__":
    main()
