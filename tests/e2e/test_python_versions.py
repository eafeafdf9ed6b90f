"""A task means the same on the oldest and the newest supported Python, as between an image and a board."""

import json
import re
import subprocess
from pathlib import Path

import pytest
from support.pythons import find_python

ROOT = Path(__file__).parents[2]
OLDEST, *_, NEWEST = re.findall(r"Python :: (3\.\d+)", (ROOT / "pyproject.toml").read_text())
PLUG_IN = """
import sys, neurofed
def create_model(hidden=8, weights=f"/home/{sys.argv[1]}/weights"): ...
def load(): ...
WORKLOAD = neurofed.define_workload(create_model, clients=load, test=load, name="birds", optimizer="sgd", lr=0.2)
"""
WRITE_TASK = """
import json
from neurofed.options import spec
run = spec.default_spec()
run.workload, run.preset = "birds", "small"
run.settings["hidden"] = "16"
print(json.dumps(spec.to_task_config(run)))
"""
READ_TASK = """
import json, sys, birds
from neurofed.options import settings, spec
run = spec.from_run_config(json.load(sys.stdin))
found = settings.override(birds.WORKLOAD.presets[run.preset], run.settings)
print(json.dumps([found.optimizer, found.lr, found.hidden, found.weights]))
"""

pytestmark = pytest.mark.e2e


@pytest.mark.parametrize(("aggregator", "board"), [(OLDEST, NEWEST), (NEWEST, OLDEST)])
def test_a_board_reads_a_plug_ins_task_as_it_was_meant_and_keeps_its_own_paths(tmp_path, aggregator, board):
    (tmp_path / "birds.py").write_text(PLUG_IN)
    (distribution := tmp_path / "birds-1.dist-info").mkdir()
    (distribution / "METADATA").write_text("Metadata-Version: 2.1\nName: birds\nVersion: 1\n")
    (distribution / "entry_points.txt").write_text("[neurofed.workloads]\nbirds = birds:WORKLOAD\n")

    task = subprocess.check_output([find_python(aggregator), "-c", WRITE_TASK, "aggregator"], cwd=tmp_path)
    settings = subprocess.check_output([find_python(board), "-c", READ_TASK, "board"], cwd=tmp_path, input=task)

    assert b"/home/aggregator" not in task
    assert json.loads(settings) == ["sgd", 0.2, 16, "/home/board/weights"]
