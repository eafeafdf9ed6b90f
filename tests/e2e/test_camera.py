"""`neurofed predict CAMERA`, with a real RTSP server and a real MQTT broker on the loopback interface."""

from __future__ import annotations

import contextlib
import io
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner
from PIL import Image
from support.cameras import RtspServer, SimulatedCamera, iter_attempts, wait_for_port
from support.common import need, need_program
from support.predict import stored_run
from support.testbed.processes import free_port

import neurofed
from neurofed import metrics
from neurofed.api import trained_model
from neurofed.api.run_folder import load_latest_checkpoint
from neurofed.cli import cli
from neurofed.cli.predict.camera_models import LocalModel
from neurofed.errors import AccessError, ConfigError
from neurofed.events.log import EventLog
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import ModelEvaluated
from server.rounds.checkpoint import Checkpoint, CheckpointStore
from worker.serving import ports
from worker.serving.model import ServedModel
from workloads.data.camera.address import parse_address
from workloads.data.camera.live import LiveCamera
from workloads.data.camera.snapshots import CameraFile
from workloads.prediction import Prediction
from workloads.prediction.camera import ModelInput, choose_window_s, needs_label
from workloads.readers.videos import Video, read_video

pytestmark = pytest.mark.e2e
need("av", "video")
IMAGES = RunSpec(workload="image-classification", preset="tiny", data="camera", settings={"classes": "a,b"})
CLIPS = RunSpec(workload="tclsta", preset="tiny", data="camera", settings={"classes": "left,right"})


class Scene:
    """What the camera sees: a plain grey."""

    grey = 50

    def draw(self) -> np.ndarray:
        return np.full((48, 64, 3), self.grey, np.uint8)


@pytest.fixture
def scene() -> Scene:
    return Scene()


@pytest.fixture
def server(tmp_path: Path, scene: Scene, monkeypatch: pytest.MonkeyPatch) -> Iterator[RtspServer]:
    need_program("mediamtx")
    monkeypatch.chdir(tmp_path)
    with RtspServer(tmp_path, "secret@1") as server, SimulatedCamera(server.format_address("secret"), scene.draw):
        Path("camera.txt").write_text(server.format_address("secret", "viewer:secret%401@") + "\n")
        yield server
        server.process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def start(*command: str, **streams: object) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, **streams) as process:
        try:
            yield process
        finally:
            process.kill()


def start_predict(options: str, stdout: object = subprocess.PIPE):
    command = f"-m neurofed predict --camera-file camera.txt {options}".split()
    return start(sys.executable, *command, stdout=stdout, stderr=subprocess.PIPE)


def read_until(process: subprocess.Popen[bytes], holds: Callable[[dict], object]) -> dict:
    for _, line in zip(iter_attempts("a line"), process.stdout, strict=False):
        assert b"secret" not in line
        if holds(fields := json.loads(line)):
            return fields
    raise AssertionError(process.stderr.read())


def store_model(run: str, spec: RunSpec) -> Path:
    folder = stored_run(Path("runs"), run, spec)
    with EventLog(folder / "events.jsonl") as log:
        log.emit(ModelEvaluated(round=1, metrics={metrics.CLIP_S: 1.0}))
    return folder


@pytest.mark.slow
def test_the_camera_gives_its_newest_frame_and_recovers_from_a_restart_and_a_stall(server: RtspServer, scene: Scene):
    def take() -> CameraFile:
        return next(filter(None, (camera.take(None, 0.1) for _ in iter_attempts("a frame"))))

    def take_grey() -> float:
        return float(np.mean(Image.open(io.BytesIO(take().content))))

    def wait_for_problem(words: str) -> None:
        next(None for _ in iter_attempts(words) if words in camera.problem)
        assert camera.take(None, 0) is None

    with LiveCamera(parse_address(Path("camera.txt").read_text()), stall_s=2.0) as camera:
        assert take_grey() == pytest.approx(50, abs=3)
        scene.grey = 100
        time.sleep(2)  # a slow model: twenty frames pass
        assert take_grey() == pytest.approx(100, abs=3)
        server.kill()
        wait_for_problem("Connection refused")
        scene.grey = 150
        server.start()
        assert take_grey() == pytest.approx(150, abs=3)
        server.process.send_signal(signal.SIGSTOP)
        wait_for_problem("sent nothing for 2 s")
        scene.grey = 200
        server.process.send_signal(signal.SIGCONT)
        next(None for _ in iter_attempts("the new scene") if take_grey() > 190)
        assert not camera.problem

        snapshot = take()
    folder = store_model("yard", IMAGES)
    model = LocalModel("yard", "", Path("runs"), "")
    assert model.predict(snapshot).round_number == 1
    CheckpointStore(folder / "checkpoints").save(Checkpoint(2, load_latest_checkpoint(folder).model, {}))
    assert model.predict(snapshot).round_number == 2


@pytest.mark.slow
def test_a_board_collects_and_then_follows_its_workers_model_of_images_and_of_clips(server: RtspServer, scene: Scene):
    need("cv2", "video")

    @contextlib.contextmanager
    def serve_model(run: str = "", spec: RunSpec | None = None) -> Iterator[None]:
        if spec:
            store_model(run, spec)
            trained_model.write(trained_model.load_from_run(run, Path("runs")), Path(run, "model.safetensors"))
        worker, _ = ports._start_grpc(ServedModel(Path(run)), "127.0.0.1", port, None)
        try:
            yield
        finally:
            worker.stop(None).wait()

    port = free_port()
    with start_predict(f"--worker 127.0.0.1:{port} --json --every-s 0.1 --keep new --keep-below 1") as predict:
        assert "no prediction from the worker" in read_until(predict, bool)["error"]
        with serve_model():
            first, second = read_until(predict, lambda line: "error" not in line), read_until(predict, bool)
        assert first["camera"] == f"rtsp://127.0.0.1:{server.port}"
        assert (first["unknown"], first["classes"], first["changed"], second["changed"]) == (True, [], True, False)
        assert "kept" not in second

        scene.grey = 150
        with serve_model("images", IMAGES):
            line = read_until(predict, lambda line: "model" in line and "kept" in line)
        assert line["model"] == {"run": "images", "round": 1}
        (of_file,) = neurofed.predict(line["kept"], run="images")
        assert [(one["class"], one["confidence"]) for one in line["classes"]] == list(of_file.scores)

        with serve_model("clips", CLIPS):
            line = read_until(predict, lambda line: "window_s" in line)
        with Video(Path(line["kept"]), 8) as clip:
            assert line["window_s"] == 1.0 == pytest.approx(clip.length_s)
        (of_file,) = neurofed.predict(line["kept"], run="clips")
        assert [(one["class"], one["confidence"]) for one in line["classes"]] == list(of_file.scores)

        predict.send_signal(signal.SIGINT)
        assert b"secret" not in b"".join(predict.communicate())
        assert predict.returncode == 0
    assert sorted(path.suffix for path in Path("new").glob("2*")) == [".jpg", ".jpg", ".mkv"]


@pytest.mark.slow
def test_a_simulated_v4l2_device_is_read_again_after_it_was_unplugged_or_stalled(tmp_path: Path) -> None:
    need_program("gcc")
    driver, control = tmp_path / "driver.so", tmp_path / "control"
    subprocess.run(["gcc", "-shared", "-fPIC", "-o", driver, Path(__file__).with_name("fake_v4l2.c")], check=True)
    command = f"-m neurofed predict /dev/video99 --json --window 0.5 --keep {tmp_path / 'new'}".split()
    environment = {**os.environ, "LD_PRELOAD": str(driver), "FAKE_CAMERA": str(control)}
    environment["MALLOC_PERTURB_"] = "165"  # so that the use of a closed device's buffer crashes
    with start(sys.executable, *command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as predict:
        assert "No such file" in read_until(predict, bool)["error"]
        control.write_text("run")
        frames = read_video(Path(read_until(predict, bool)["kept"]), 8).frames
        assert frames.mean() == pytest.approx(128, abs=4)
        control.unlink()
        assert "No such" in read_until(predict, lambda line: "error" in line)["error"]
        control.write_text("run")
        read_until(predict, lambda line: "error" not in line)
        control.write_text("stall")
        assert "sent nothing for 10 s" in read_until(predict, lambda line: "error" in line)["error"]
        control.write_text("run")
        assert read_until(predict, lambda line: "error" not in line)["changed"]


def test_each_json_line_is_a_message_for_mosquitto(server: RtspServer) -> None:
    need_program("mosquitto")
    need_program("mosquitto_pub")
    port = free_port()
    Path("broker.conf").write_text(f"listener {port} 127.0.0.1\nallow_anonymous true\n")
    topic = ("-h", "127.0.0.1", "-p", str(port), "-t", "gate")
    with start("mosquitto", "-c", "broker.conf"):
        wait_for_port(port)
        with (
            start("mosquitto_sub", *topic, "-C", "2", "-W", "60", stdout=subprocess.PIPE) as subscriber,
            start("mosquitto_pub", *topic, "-l", stdin=subprocess.PIPE) as publisher,
            start_predict("--json --keep new", publisher.stdin) as predict,
        ):
            messages = [json.loads(line) for line in subscriber.stdout]
            assert predict.poll() is None
    assert len(messages) == 2
    assert messages[-1]["camera"] == f"rtsp://127.0.0.1:{server.port}"


def test_a_wrong_password_ends_the_command_and_is_not_shown(server: RtspServer) -> None:
    Path("camera.txt").write_text(server.format_address("secret", "viewer:secret2@"))
    with start_predict("--keep new") as predict:
        said = b"".join(predict.communicate()).decode()
    assert predict.returncode == AccessError.exit_code
    assert "refuses the user or the password" in said
    assert "secret" not in said


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ("predict CAMERA", "give exactly one of"),
        ("predict CAMERA CAMERA --keep new", "the only input"),
        ("predict CAMERA a.jpg --keep new", "the only input"),
        ("predict a.jpg --camera-file camera.txt --keep new", "the only input"),
        ("predict CAMERA --run r --watch .", "--watch cannot be used with a camera"),
        ("predict CAMERA --run r --attention a", "--attention cannot be used with a camera"),
        ("predict CAMERA --run r -o a", "--output cannot be used with a camera"),
        ("predict CAMERA --run r --keep-max 5", "--keep-max needs --keep"),
        ("predict CAMERA --keep new --window inf", "at most 600 s"),
        ("predict a.jpg --run r --keep new", "--keep needs a camera"),
        ("predict a.jpg --run r --every-s 2", "--every-s needs a camera"),
        ("predict --watch CAMERA --run r", "expected a path"),
        ("predict --camera-file CAMERA --run r", "expected a path"),
        ("predict --camera-file missing.txt --run r", "cannot read a camera's address"),
        ("caption CAMERA --run r", "expected a path"),
        ("worker join 127.0.0.1:1 --camera CAMERA", "add --data NAME=FOLDER"),
        ("worker join 127.0.0.1:1 --page 0", "add --data NAME=FOLDER"),
        ("worker join 127.0.0.1:1 --data a=. --camera me:secret@cam", "or a file with one of them"),
    ],
)
def test_options_that_do_not_go_together_are_refused(
    arguments: str, reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    done = CliRunner().invoke(cli, arguments.replace("CAMERA", f"rtsp://me:secret@127.0.0.1:{free_port()}").split())
    assert reason in f"{done.output}{done.exception}"
    assert "secret" not in f"{done.output}{done.exception}"
    assert not any(tmp_path.iterdir())


def test_the_model_decides_between_images_and_clips() -> None:
    images, clips, none = ModelInput({".jpg"}), ModelInput({".mkv"}, 3.0), ModelInput(missing_reason="none")
    assert [choose_window_s(model, None) for model in (images, clips, none)] == [None, 3.0, None]
    assert [choose_window_s(model, 2.0) for model in (clips, none)] == [2.0, 2.0]
    with pytest.raises(ConfigError, match="use --every-s"):
        choose_window_s(images, 2.0)
    with pytest.raises(ConfigError, match="neither images nor videos"):
        choose_window_s(ModelInput({".aedat"}), None)


def test_only_uncertain_and_unknown_answers_need_a_label() -> None:
    sure, unsure = (Prediction(Path(), (("a", confidence),)) for confidence in (1.0, 0.7))
    caption = Prediction(Path(), (), caption="a dog runs")
    answers = (sure, unsure, replace(sure, unknown_score=1.5), caption, replace(caption, warning="unlike the data"))
    assert [needs_label(answer, 0.8) for answer in answers] == [False, True, True, False, True]
    assert all(needs_label(answer, 1.0) for answer in answers)
