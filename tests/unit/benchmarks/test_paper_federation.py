import json
import subprocess
import sys
from xml.etree import ElementTree

import pytest


@pytest.mark.slow
@pytest.mark.drill
def test_a_quick_run_measures_each_target(tmp_path):
    command = [sys.executable, "-m", "benchmarks.paper_federation", "--quick", "--json", tmp_path / "result.json"]
    subprocess.run([*command, "--figure", tmp_path / "curves.svg"], check=True, capture_output=True)
    result = json.loads((tmp_path / "result.json").read_text())
    federated, baselines, new = result["rows"]
    assert [entry["value"] is None for entry in result["must"]] == [False] * 5
    assert federated["chips"] == ["vcu128"]
    assert baselines["federated_measured"] == federated["accuracy_measured"]
    assert len(ElementTree.parse(tmp_path / "curves.svg").findall(".//{*}polyline")) == len(baselines["models"]) == 7
    assert new["all_classes_before_measured"] < new["old_classes_before_measured"]
