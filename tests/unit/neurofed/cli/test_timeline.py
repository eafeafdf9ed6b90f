"""Timelines of long videos: `neurofed predict`, `neurofed caption` and `neurofed.predict_timeline`."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner, Result
from support.common import need
from support.predict import film, stored_run

import neurofed
from neurofed import metrics
from neurofed.cli import cli
from neurofed.cli.predict.timeline import print_timeline
from neurofed.errors import ConfigError
from neurofed.events.log import EventLog
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import ModelEvaluated
from workloads import registry
from workloads.data.private.held_out import Example
from workloads.own_data import OwnData
from workloads.prediction import Prediction
from workloads.prediction.timeline import read_clip_s
from workloads.readers.answers import format_span, join_windows
from workloads.task import as_task

av = need("av", "video")
need("cv2", "video")
OWN = RunSpec(workload="tclsta", preset="tiny", data="camera", settings={"classes": "a,b,c"})
CAPTIONS = RunSpec(workload="video-captioning", preset="tiny")
CLIPS = np.zeros((4, 10, 32, 32), np.uint8)
"""Four clips of one second, in each of which a bar of another size moves."""
for _clip, _frame in np.ndindex(4, 10):
    CLIPS[_clip, _frame, 4 : 10 + 6 * _clip, 2 * _frame : 2 * _frame + 4 + 2 * _clip] = 250


@pytest.fixture(autouse=True)
def _videos(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    film(Path("long.avi"), np.concatenate(CLIPS))
    for number, clip in enumerate(CLIPS):
        film(Path(f"{number}.avi"), clip)


def store(spec: RunSpec, clip_s: float | None = 1.0, *, rounds: int = 1) -> None:
    with EventLog(stored_run(Path("runs"), "model", spec, rounds=rounds) / "events.jsonl") as log:
        log.emit(ModelEvaluated(round=1, metrics={metrics.CLIP_S: clip_s} if clip_s else {}))


def run(*arguments: str) -> Result:
    return CliRunner().invoke(cli, [*arguments, "--run", "model"])


def read_lines(*arguments: str) -> list[dict]:
    done = run(*arguments, "--json")
    assert done.exit_code == 0, done.exception
    return [json.loads(line) for line in done.stdout.splitlines()]


def window(start_s: float, end_s: float, walk: float, **fields: object) -> Prediction:
    scores = sorted({"walk": walk, "run": 1 - walk}.items(), key=lambda score: -score[1])
    return Prediction(Path("a.mp4"), tuple(scores), start_s=start_s, end_s=end_s, video_s=4000.0, **fields)


@pytest.mark.slow
@pytest.mark.parametrize(
    "spec",
    [OWN, RunSpec(workload="tclsta", preset="tiny"), RunSpec(workload="video-classification", preset="tiny"), CAPTIONS],
)
def test_the_windows_of_joined_clips_have_the_answers_of_the_clips(spec: RunSpec) -> None:
    store(spec)
    clips = read_lines("predict", "0.avi", "1.avi", "2.avi", "3.avi")
    assert len({json.dumps({**clip, "file": ""}) for clip in clips}) == 4
    assert "start_s" not in clips[0]
    expected = [{**clip, "file": "long.avi", "start_s": n, "end_s": n + 1} for n, clip in enumerate(clips)]
    assert read_lines("predict", "long.avi") == expected


@pytest.mark.slow
def test_the_option_sets_the_window_and_python_has_the_same_timeline() -> None:
    store(OWN, rounds=2)  # the newest round is not scored yet
    lines = read_lines("predict", "long.avi", "0.avi", "--window", "1.7")
    assert [(line["start_s"], line["end_s"]) for line in lines] == [(0, 1.7), (1.7, 4), (0, 1)]
    (whole,), (one,) = read_lines("predict", "long.avi", "--window", "inf"), neurofed.predict("long.avi", run="model")
    assert whole.keys() == {"file", "classes", "modelled"}
    assert (one.confidence, one.start_s) == (whole["classes"][0]["confidence"], None)
    assert "a few frames of a long video (4 s)" in one.warning
    assert CliRunner().invoke(cli, ["export", "model", "--model", "file"]).exit_code == 0
    windows = neurofed.predict_timeline("long.avi", model="file")
    assert [(w.start_s, w.confidence) for w in windows] == [
        (line["start_s"], line["classes"][0]["confidence"]) for line in read_lines("predict", "long.avi")
    ]
    with pytest.raises(ConfigError, match=r"window_s: expected at least 0\.1 seconds, got 0"):
        neurofed.predict_timeline("long.avi", model="file", window_s=0)


@pytest.mark.slow
def test_a_model_that_does_not_know_its_clips_says_what_it_assumes(caplog: pytest.LogCaptureFixture) -> None:
    store(OWN, None)
    film(Path("still.avi"), np.zeros((320, 16, 16), np.uint8))
    assert len(read_lines("predict", "long.avi")) == 1
    (line,) = run("predict", "still.avi", "--top", "1").stdout.splitlines()
    assert line.startswith("still.avi 0:00.0-0:32.0: ")
    assert "so windows last 10 s" in caplog.text
    film(Path("three.avi"), np.zeros((200, 16, 16), np.uint8))
    assert "with --window SECONDS" in run("predict", "three.avi").stderr
    assert "warning" not in run("predict", "three.avi", "--window", "inf").stderr


@pytest.mark.slow
def test_each_window_has_an_image_and_other_files_are_explained() -> None:
    store(OWN)
    lines = read_lines("predict", "long.avi", "--window", "2", "--attention", "seen")
    first, second = (line["classes"][0]["class"] for line in lines)
    names = [f"seen/long-00000.00s-as-{first}.png", f"seen/long-00002.00s-as-{second}.png"]
    assert [line["picture"] for line in lines] == names
    assert all(Path(line["picture"]).read_bytes().startswith(b"\x89PNG") for line in lines)
    events = np.zeros(50, [("x", "<u2"), ("y", "<u2"), ("t", "<i8"), ("p", "u1")])
    events["x"] = events["y"] = events["t"] = np.arange(50)
    np.save("events.npy", events)
    stored_run(
        Path("runs"),
        "events",
        RunSpec(workload="tclsta", preset="tiny", data="c", settings={"classes": "a,b", "sensor": "64x64"}),
    )
    (recording,) = neurofed.predict_timeline("events.npy", run="events", window_s=1)
    assert recording.warning == "only videos have windows: this answer is for the whole file"
    Path("broken.avi").write_text("no video")
    assert str(run("predict", "broken.avi", "long.avi").exception) == "1 of 2 files could not be read"


@pytest.mark.slow
def test_a_cut_off_video_has_the_timeline_of_its_start(caplog: pytest.LogCaptureFixture) -> None:
    store(OWN)
    path = film(Path("cut.avi"), np.random.default_rng(0).integers(256, size=(80, 32, 32), dtype=np.uint8))
    whole = read_lines("predict", "cut.avi")
    os.truncate(path, path.stat().st_size * 2 // 3)
    cut = read_lines("predict", "cut.avi")
    assert (len(cut), cut[:4]) == (5, whole[:4])
    assert "the video is cut off" in caplog.text


@pytest.mark.slow
def test_a_timeline_ends_where_the_frames_turn_out_to_be_lost(caplog: pytest.LogCaptureFixture) -> None:
    store(OWN)
    with av.open("lost.mp4", "w") as container:
        stream = container.add_stream("libx264", 10, options={"bf": "0"})
        stream.width = stream.height = 32
        for frame in np.concatenate([*CLIPS, *CLIPS]):
            container.mux(stream.encode(av.VideoFrame.from_ndarray(frame, format="gray")))
        container.mux(stream.encode())
    with av.open("lost.mp4") as container:
        lost = [(packet.pos, packet.size) for packet in container.demux() if packet.size][45:]
    with Path("lost.mp4").open("r+b") as file:  # the index stays, as after a download that has stopped
        for position, size in lost:
            os.pwrite(file.fileno(), bytes(size), position)
    assert [line["end_s"] for line in read_lines("predict", "lost.mp4")] == [1, 2, 3, 4, 4.5]
    assert "damaged frames are left out" in caplog.text


@pytest.mark.slow
def test_windows_are_refused_where_there_are_none() -> None:
    store(RunSpec(workload="image-classification", preset="tiny", data="c", settings={"classes": "a,b"}))
    assert "this model does not read windows" in str(run("predict", "long.avi", "--window", "1").exception)
    done = CliRunner().invoke(cli, ["predict", "long.avi", "--worker", "127.0.0.1:1", "--window", "1"])
    assert "--window cannot be used with --worker" in done.stderr + str(done.exception)


@pytest.mark.slow
def test_caption_has_a_timeline_with_boxes_and_images() -> None:
    store(CAPTIONS)
    Path("all.txt").write_text("".join(f"{n},-1,{2 * (n % 10)},4,8,12,0.9\n" for n in range(11, 21)))
    Path("one.txt").write_text("".join(f"{n},-1,{2 * (n % 10)},4,8,12,0.9\n" for n in range(1, 11)))
    (clip,) = read_lines("caption", "1.avi", "--boxes", "one.txt")
    lines = read_lines("caption", "long.avi", "--boxes", "all.txt", "--picture", "seen.png")
    assert lines[1] == {**clip, "start_s": 1, "end_s": 2, "picture": "seen-00001.00s.png"}
    assert Path("seen-00001.00s.png").read_bytes() == Path(clip["picture"]).read_bytes()
    assert [line.get("warning") == "all.txt has no box inside these frames" for line in lines] == [
        True,
        False,
        True,
        True,
    ]
    text = run("caption", "long.avi").stdout.splitlines()
    assert text[0].startswith("0:00.0-")
    assert "-0:04.0: " in text[-2]
    assert text[-1] == "trajectories: runs/model/captions/long-*s.png"
    assert "start_s" not in read_lines("caption", "long.avi", "--window", "inf")[0]
    assert "--window needs a video file" in str(run("caption", "test:0", "--window", "1").exception)


@pytest.mark.slow
def test_the_scores_have_the_median_length_of_the_held_out_videos() -> None:
    task = as_task(registry.load("tclsta").prepare(registry.resolve_settings(OWN), 0))
    Path("broken.avi").write_text("no video")
    film(Path("two.avi"), np.concatenate(CLIPS[:2]))
    held_out = [Example(name, "a", True, name) for name in ("0.avi", "two.avi", "long.avi", "broken.avi")]
    task.use_own_data(OwnData(Path.cwd(), [*held_out, Example("1.avi", "b", False, "1.avi")]))
    assert task.score(task.build_model())[metrics.CLIP_S] == pytest.approx(2.0)
    assert [read_clip_s({metrics.CLIP_S: s}) for s in (7.21, 1e-9, -1.0, float("nan"))] == [7.2, 0.1, None, None]


def test_windows_with_the_same_answer_are_joined() -> None:
    joined = join_windows(window(0, 3, 0.9), window(3, 4, 0.7, warning="dark"))
    assert (joined.start_s, joined.end_s, joined.confidence, joined.warning) == (0, 4, pytest.approx(0.85), "dark")
    assert join_windows(window(0, 1, 0.9), window(1, 2, 0.4)) is None
    assert join_windows(window(0, 1, 0.9, unknown_score=0.5), window(1, 2, 0.9, unknown_score=2.0)) is None
    unknown = join_windows(window(0, 1, 0.6, unknown_score=4.0), window(1, 2, 0.2, unknown_score=2.0))
    assert (unknown.label, unknown.unknown_score) == ("run", 3.0)


def test_lines_come_at_once_above_the_progress_and_survive_an_interrupt(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    lines: list[str] = []

    def make_windows() -> Iterator[tuple[Prediction, str]]:
        yield from ((window(*values), "") for values in [(0, 30, 0.9), (30, 59.97, 0.8), (59.97, 3723.4, 0.1)])
        assert lines == ["0:00.0-1:00.0"]
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        print_timeline(make_windows(), lambda line, _: lines.append(format_span(line)), join=True)
    assert lines == ["0:00.0-1:00.0", "1:00.0-1:02:03.4"]
    assert capsys.readouterr().err.endswith(f"\r1:02:03.4 of 1:06:40.0\r{' ' * 22}\r")
