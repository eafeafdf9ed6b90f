"""Recordings with a table, and folders of frames, from `data check` to `evaluate`."""

import json

import numpy as np
import pytest
from click.testing import CliRunner
from PIL import Image
from support import processes
from support.common import need

from neurofed.cli import cli


def write_recording(path, seed):
    """Four seconds at five frames a second. Without an ending, it is a folder of frames."""
    av = need("av", "video")
    frames = np.random.default_rng(seed).integers(0, 256, (20, 32, 32, 3), np.uint8)
    if not path.suffix:
        path.mkdir()
        for number, frame in enumerate(frames):
            Image.fromarray(frame).save(path / f"{number}.png")
        return
    with av.open(str(path), "w") as file:
        stream = file.add_stream("mpeg4", 5)
        stream.width = stream.height = 32
        for frame in frames:
            file.mux(stream.encode(av.VideoFrame.from_ndarray(frame, "rgb24")))
        file.mux(stream.encode())


def invoke(line):
    result = CliRunner().invoke(cli, line.split(), catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.stdout


@pytest.mark.slow
@pytest.mark.parametrize("ending", [".mp4", ""])
def test_ranges_are_checked_split_trained_on_and_scored(tmp_path, monkeypatch, ending):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data").mkdir()
    rows = ["video,start,end,action,split,light"]
    for number, split in enumerate(("train", "train", "test")):
        write_recording(tmp_path / f"data/day{number}{ending}", number)
        rows += [f"day{number},{second},{second + 1},{('sit', 'fall')[second % 2]},{split},on" for second in range(4)]
    (tmp_path / "data/diary.csv").write_text("\n".join(rows))
    stated = "--read label=action --read frame_rate=5"
    checked = json.loads(invoke(f"data check data --workload tclsta --preset tiny --json {stated}"))
    assert checked["total"] == {"training": 8, "held_out": 4}
    assert checked["findings"].keys() <= {"better preset"}
    assert "12 time ranges of 3 recordings" in invoke(f"data split data parts --workers 2 {stated}")

    command = "simulate --workload tclsta --preset tiny --data parts --processes 1 --rounds 1 --run-id r --json"
    done = processes.run(*command.split(), folder=tmp_path)
    assert done.returncode == 0, done.stderr
    assert "4 time ranges of 1 recording" in done.stderr
    report = json.loads(done.stdout)
    for worker in report["rounds"][-1]["workers"]:
        assert (worker["metrics"]["own/examples"], worker["metrics"]["own/unreadable"]) == (4, 0)
    scored = json.loads(invoke("evaluate --run r parts/test --json"))
    assert "4 time ranges of 1 recording" in scored["layout"]
    assert scored["metrics"]["accuracy"] == report["final"]["accuracy"]
