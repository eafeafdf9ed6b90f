"""The manual's commands for UCF101, on a small tree in its published layout."""

import json
import re
import shlex

import numpy as np
import pytest
from support.folders import CLASSES, write_video
from support.formats import of_format
from support.manual import read_section
from support.processes import run
from support.published import UCF_CLASSES, write_ucf101

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
SMALL = {"split": ("--workers", "2"), "check": ("--preset", "tiny"), "run": ("--preset", "tiny", "--http", "off")}
"""The default preset would download its backbones."""


@of_format("ucf101")
def test_ucf101_trains_as_it_unpacks_and_is_scored_on_its_test_list(tmp_path):
    rng = np.random.default_rng(0)

    def write(path):
        path.parent.mkdir(parents=True, exist_ok=True)
        write_video(path, CLASSES[UCF_CLASSES.index(path.parent.name)], rng)

    write_ucf101(tmp_path / "ucf", write=write)
    section = read_section("data", "Layouts").partition("### UCF101 and HMDB51")[2]
    for line in re.search(r"```sh\n(.*?)```", section, re.DOTALL)[1].splitlines():
        _, *arguments = shlex.split(line, comments=True)
        done = run(*arguments, *SMALL.get(arguments[arguments[0] == "data"], ()), folder=tmp_path)
        assert done.returncode == 0, done.stderr
    listed = (tmp_path / "ucf/ucfTrainTestlist/testlist01.txt").read_text().split()
    tested = sorted(path.name for path in (tmp_path / "ucf-parts/test").rglob("*.avi"))
    assert tested == [line.split("/")[1] for line in listed]
    assert not [path for path in tmp_path.glob("ucf-parts/worker-*/**/*.avi") if path.name in tested]
    report = json.loads((tmp_path / "runs/ucf/report.json").read_text())
    assert report["data"]["classes"] == list(UCF_CLASSES)
    assert f"on {len(listed)} test clips" in report["summary"]["headline"]
