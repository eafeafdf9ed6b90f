"""The published figures beside ours: definitions by hand, and the registered predictions."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from neuro_engine.chip import Chip
from neuro_engine.cost.networks import network
from neuro_engine.cost.sparsity import Sparsity
from neuro_engine.studies.claim_table import figure_row
from neuro_engine.studies.paper import ACCURACIES, SPARSITY, Basis, Figure, peak_rates, saving_by_sparsity
from neurofed.cli.hardware.commands import claims
from neurofed.cli.hardware.tables import make_console, show_figures

CHIP = Chip.load("core32_28nm")
(RESULTS,) = Path(__file__).parents[4].glob("benchmarks/*/paper_chip.json")
RECORDS = RESULTS.parent.with_name("records")


@pytest.fixture(scope="module")
def data():
    return json.loads(CliRunner().invoke(claims, ["--json"], catch_exceptions=False).stdout)


@pytest.mark.slow
def test_the_figures_are_those_that_the_manual_reports(data):
    stored = {row["figure"]: row for row in json.loads(RESULTS.read_text())["rows"] if "figure" in row}
    modelled = {row["claim"]: row for row in data["rows"] if row["provenance"] == "modelled"}
    assert {name: row["value"] for name, row in modelled.items()} == pytest.approx(
        {name: row["ours_modelled"] for name, row in stored.items()}, rel=1e-3
    )
    assert [name for name, row in modelled.items() if row["basis"] == "fitted"] == ["speed, VGG-16"]
    assert data["chip_fitted_or_given"] == {}


def test_the_accuracies_are_those_that_were_measured():
    targets = json.loads((RECORDS / "paper_federation.json").read_text())["must"]
    measured = [100 * target["value"] for target in targets if target["name"].startswith("accuracy")]
    deep_runs = json.loads((RECORDS / "binary_resnet.json").read_text())["rows"]
    for run in (("long", "binary"), ("large", "counts")):
        measured += [100 * row["accuracy"] for row in deep_runs if (row["variant"], row["network"]) == run]
    stated = [figure.ours for figure in ACCURACIES if figure.basis is Basis.MEASURED]
    assert stated == pytest.approx(measured, abs=0.005), "update ACCURACIES in neuro_engine/studies/paper.py"


@pytest.mark.slow
def test_the_json_has_the_measured_accuracies(data):
    stated = [figure.ours for figure in ACCURACIES if figure.basis is Basis.MEASURED]
    assert [row["value"] for row in data["rows"] if row["basis"] == "measured"] == stated


@pytest.mark.slow
def test_the_json_has_the_keys_of_the_other_definitions(data):
    other = json.loads(CliRunner().invoke(claims, ["--definitions", "--networks", "nmnist", "--json"]).stdout)
    assert data.keys() == other.keys()
    for key in ("rows", "efficiencies", "dram", "scaling", "federation"):
        assert all(entry.keys() >= other[key][0].keys() for entry in data[key]), key
        assert data[key], key


@pytest.mark.slow
def test_each_figure_is_one_line(data):
    console = make_console()
    with console.capture() as shown:
        show_figures(data, console)
    for row in data["rows"]:
        (line,) = (line for line in shown.get().splitlines() if line.startswith(f" {row['claim']}  "))
        assert f"{row['theirs'][0]:g}" in line
        assert row["basis"] in line


@pytest.mark.parametrize(
    ("unit", "theirs", "ours", "deviation", "inside"),
    [
        ("W", (10,), 15, "+50 %", None),
        ("%", (50,), 40, "-10.0 points", None),
        ("%", (83, 86), 84, "+0.0 points", True),
        ("%", (83, 86), 90, "+4.0 points", False),
        ("%", (50,), None, "cannot be compared", None),
    ],
)
def test_the_error_is_to_the_nearest_published_value(unit, theirs, ours, deviation, inside):
    row = figure_row(Figure("name", unit, theirs, ours, Basis.PREDICTED, "definition"), CHIP)
    assert (row.deviation, row.inside) == (deviation, inside)


def test_the_peak_by_hand():
    arithmetic, registers = 3 * 0.548 + 0.812, (33 + 48 + 33) * 0.005076
    buffer_bits = (1 + 32) / 16 + (16 + 32) / 16 + (16 + 1) / 16  # operands and partial sums, shared by 16 lanes
    operations_per_ps = 32 * 256 * 500e6 * 1e-12
    watts = operations_per_ps * (arithmetic + registers + buffer_bits * 0.362)
    assert peak_rates(CHIP) == pytest.approx((4 * operations_per_ps, watts))


def test_the_saving_by_sparsity_runs_from_dense_to_silent():
    shape = network("spiking_vgg9")
    assert saving_by_sparsity(shape, CHIP, Sparsity(1.0, 1.0, 1.0, 1.0)) == 0
    assert saving_by_sparsity(shape, CHIP, Sparsity(0.0, 0.0, 0.0, 0.0)) == 1
    dense = CHIP.override({f"skipping.{engine}": "dense" for engine in ("fp", "bp", "wg")})
    assert saving_by_sparsity(shape, dense, SPARSITY) == 0
