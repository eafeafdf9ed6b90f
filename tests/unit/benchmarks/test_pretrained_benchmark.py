"""benchmarks.pretrained measures each of its targets, and draws its figure."""

import json
import subprocess
import sys
from xml.etree import ElementTree

import pytest

from benchmarks.pretrained.figure import draw


@pytest.mark.slow
@pytest.mark.drill
def test_a_quick_run_measures_each_target(tmp_path):
    command = [sys.executable, "-m", "benchmarks.pretrained", "--quick", "--json", tmp_path / "result.json"]
    subprocess.run(command, check=True, capture_output=True)
    result = json.loads((tmp_path / "result.json").read_text())
    assert [entry["value"] is None for entry in result["must"]] == [False] * 13
    means = {row["mean_of"]: row for row in result["rows"] if "mean_of" in row}
    assert means["pretrained"]["low"] > means["largest class"]["high"]
    (run,) = (row for row in result["rows"] if row.get("variant") == "pretrained")
    assert 0 < run["backbone_j_modelled"] < run["energy_j_modelled"]
    assert 0 < run["frozen_bytes"] < run["bytes"], "the workers have their own caches, so the backbone is sent"
    draw(result["rows"], tmp_path / "figure.svg")
    assert len(ElementTree.parse(tmp_path / "figure.svg").findall(".//{*}polyline")) == 4
