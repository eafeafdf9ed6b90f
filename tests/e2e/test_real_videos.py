"""Five workers train TCLSTA on real videos in private folders. NEUROFED_REPEATS sets the number of short runs."""

import json
import os
from pathlib import Path

import pytest
from support.archives import extract_archive
from support.common import need

ARCHIVE = Path(os.environ.get("NEUROFED_DATA", "../shared/data")) / "video" / "weizmann9.tar"
REPEATS = int(os.environ.get("NEUROFED_REPEATS", "2"))
pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600 * REPEATS)]
RUN = ("run", "--workload", "tclsta", "--preset", "small", "--data", "camera=parts", "--http", "off", "--json")


@pytest.fixture
def boards(federation):
    need("av", "video")
    if not ARCHIVE.is_file():
        pytest.skip("needs video/weizmann9.tar in the folder of NEUROFED_DATA")
    extract_archive(ARCHIVE, federation.folder)
    split = federation.command("data", "split", "weizmann9", "parts", "--workers", "5")
    assert split.returncode == 0, split.stderr
    return federation


@pytest.mark.drill
def test_short_runs_all_end_with_the_same_scores_and_their_model_predicts(boards):
    outcomes = []
    for index in range(REPEATS):
        done = boards.command(*RUN, "--rounds", "2", "--run-id", f"run-{index}", timeout=500)
        assert done.returncode == 0, done.stderr
        report = json.loads(done.stdout)
        assert [row["updates"] for row in report["rounds"]] == [5, 5]
        outcomes.append([report["initial"], *((row["model_sha256"], row["metrics"]) for row in report["rounds"])])
    assert outcomes == outcomes[:1] * REPEATS
    video = min(boards.folder.glob("parts/test/**/*.mp4"))
    predicted = boards.command("predict", str(video), "--run", "run-0")
    assert predicted.returncode == 0, predicted.stderr
    assert any(folder.name in predicted.stdout for folder in (boards.folder / "weizmann9/train").iterdir())
