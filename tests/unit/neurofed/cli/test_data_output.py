"""`data check` and `data split` end with their result and the next step, and print nothing twice."""

import shlex
from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner
from PIL import Image
from support.folders import write_folder, write_image, write_parts, write_recording, write_video

from neurofed.cli import cli
from neurofed.errors import ConfigError


def invoke(line):
    result = CliRunner().invoke(cli, shlex.split(line), catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.stdout


@pytest.fixture(autouse=True)
def _pairs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, side, count in (("HR", 32, 9), ("LR", 8, 8)):
        folder = tmp_path / "my pairs" / name
        folder.mkdir(parents=True)
        for number in range(count):
            Image.new("L", (side, side), 20 * number).save(folder / f"{number}.png")


@pytest.mark.parametrize(("start", "folder"), [(".", "'my pairs'"), ("my pairs", ".")])
def test_check_ends_with_its_result_and_a_command_that_works(monkeypatch, start, folder):
    monkeypatch.chdir(start)
    *_, result, advice = invoke(f"data check {folder} --workload super-resolution --preset fast").splitlines()
    assert result == "the workload super-resolution can train on this folder, but see the findings above"
    assert "neurofed run --data" in invoke(advice.partition(": neurofed ")[2])


def test_check_of_a_workers_folder_suggests_a_run():
    invoke("data split 'my pairs' parts")
    options = "--workload super-resolution --preset fast"
    assert invoke(f"data check parts/worker-0 {options}").endswith(f"neurofed run --data parts {options}\n")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("write", "arguments", "chosen"),
    [
        (write_image, "parts/worker-0", "--workload image-classification --preset pretrained"),
        (write_image, "parts/worker-0 --preset tiny", "--workload image-classification --preset tiny"),
        (write_recording, "parts/worker-1", "--workload videos --preset events"),
        (write_video, "parts/worker-0", "--workload video-captioning --preset pretrained"),
    ],
)
def test_check_without_a_workload_chooses_as_a_run_does(write, arguments, chosen):
    write_parts(Path("parts"), write, (4, 4))
    assert invoke(f"data check {arguments}").endswith(f"neurofed run --data parts {chosen}\n")


def test_check_finds_the_errors_of_clips_without_their_features(monkeypatch):
    write_folder(Path("clips"), write_video, 2, 2)
    from support.grey_videos import write_grey

    from workloads.readers.clips.changes import ChangeReader
    from workloads.readers.clips.views import ViewReader

    Path("clips/captions.csv").unlink()
    write_grey(next(Path("clips").glob("train/*/")) / "still.mp4", np.zeros((1, 32, 32), np.uint8))
    for reader in (ChangeReader, ViewReader):
        monkeypatch.delattr(reader, "read_window")
    result = CliRunner().invoke(cli, ["data", "check", "clips"], catch_exceptions=False)
    assert "the folder has 5 clips of 2 classes: using --workload videos --preset fused\n" in result.stderr
    assert "the video has only one frame" in " ".join(result.stdout.split())


def test_check_says_why_it_cannot_choose():
    Path("empty").mkdir()
    with pytest.raises(ConfigError, match="empty: found no images, videos or event recordings"):
        invoke("data check empty")
    with pytest.raises(ConfigError, match="missing"):
        invoke("data check missing")


def test_split_names_an_image_without_a_partner_once():
    assert invoke("data split 'my pairs' parts").count("HR/8.png") == 1
