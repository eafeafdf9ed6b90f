"""The commands of docs/compose.md, from a folder to an answer. Each test builds on the one before.

deploy/ci/image.sh has run their `docker compose build`. The engine reaches no hub, so the backbone is a file.
These tests use the oldest Compose, and test_compose.py uses the newest.
"""

import json
import os
import re
import shutil
import subprocess
from functools import partial

import numpy as np
import pytest
from PIL import Image
from support.backbones import write_tiny_resnet
from support.common import need, need_program
from support.docker import (
    ROOT,
    choose_oldest_compose,
    copy_compose_files,
    forward_published_port,
    need_engine,
    wait_until,
)
from support.folders import CLASSES, exchange_classes, write_image, write_video
from support.gesture_sites import GESTURE_RUN, check_gesture_sites, write_gesture_sites
from support.testbed.processes import free_port

from neuro_engine.models.pretrained import DEFAULT_BACKBONE, find_source

pytestmark = [pytest.mark.e2e, pytest.mark.drill, pytest.mark.timeout(900)]

OWNER = os.getuid() or 1234
REMOVE_ALL = "docker compose --profile '*' down --volumes --remove-orphans"


def read_commands(heading):
    page = (ROOT / "docs/compose.md").read_text()
    section = page.split(f"# {heading}\n")[1].split("\n#")[0]
    return re.findall(r"```sh\n(.*?)```", section.replace("docker compose build\n", ""), re.DOTALL)


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """~/neurofed, which only its owner may enter."""
    need("av", "video")
    folder = tmp_path_factory.mktemp("home") / "neurofed"
    folder.mkdir(mode=0o700)
    rng = np.random.default_rng(0)
    (folder / "scans").mkdir()
    for label in CLASSES:
        (folder / "videos" / label).mkdir(parents=True)
        for number in range(40):
            write_video(folder / "videos" / label / str(number), label, rng)
        for number in range(8):
            write_image(folder / "scans" / f"{label}{number}", label, rng, side=128)
    write_video(folder / "new", "right", rng)
    write_image(folder / "small", "left", rng, side=24)
    for path in (folder, *folder.rglob("*")):
        os.chown(path, OWNER, -1)
    return folder


@pytest.fixture(scope="module")
def shell(files, tmp_path_factory):
    """Runs commands in a clone. Returns their output."""
    need_engine().close()
    clone = copy_compose_files(tmp_path_factory.mktemp("clone"))
    environment = os.environ | {"COMPOSE_PROJECT_NAME": "neurofed-job", "NEUROFED_PAGE": f"127.0.0.1:{free_port()}"}
    environment |= choose_oldest_compose()

    def run(commands):
        script = commands.replace("$HOME", str(files.parent)).replace("new.mp4", "new.avi")
        done = subprocess.run(
            ["bash", "-ec", script], cwd=clone, env=environment, input="", capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]
        return done.stdout

    run(REMOVE_ALL)
    yield run
    run(REMOVE_ALL)


def count_updates(shell, run_id):
    report = json.loads(shell(f"docker compose exec aggregator cat /runs/{run_id}/report.json"))
    return report["workload"], [worker["state"] for worker in report["rounds"][-1]["workers"]].count("done")


def test_from_a_folder_of_videos_to_a_prediction(shell, files, tmp_path):
    backbone = write_tiny_resnet(tmp_path / "resnet.safetensors")
    backbone.chmod(0o644)
    (commands,) = read_commands("From videos to a prediction")
    commands = commands.replace("--wait\n", f"--wait\ndocker compose cp {backbone} aggregator:/cache/\n")
    smaller = "--rounds 1 --set workload.backbone=/cache/resnet.safetensors --set workload.size=48"
    output = shell(commands.replace("submit", f"submit {smaller}"))
    assert "new.avi: right" in output
    assert count_updates(shell, "actions") == ("tclsta", 5)
    assert (files / "report.html").read_text().startswith("<!doctype html>")
    assert "new.avi: right" in shell("docker compose run --rm cli predict new.avi --model actions.safetensors")
    assert {path.stat().st_uid for path in files.rglob("*")} == {OWNER}


def test_the_service_cli_names_a_site_with_exchanged_classes(shell, files):
    command, site = (
        "docker compose run --rm cli evaluate --data own --run actions --json",
        files / "video-parts/worker-2",
    )
    exchange_classes(site)
    scores = [one["scores"][0] for one in json.loads(shell(command))["sites"]]
    exchange_classes(site)
    assert sorted(one["exchanged"] or [] for one in scores) == [[], [], [], [], sorted(CLASSES)]
    assert [one["scores"][0]["exchanged"] for one in json.loads(shell(command))["sites"]] == [None] * 5


def serve_snapshot(shell, path):
    Image.new("RGB", (64, 48), "grey").save(path)
    shell(f"docker compose exec aggregator sh -c 'mkdir /tmp/camera; cat >/tmp/camera/1.jpg' <{path}")
    shell("docker compose exec --detach aggregator python -m http.server --directory /tmp/camera 8000")


def test_a_worker_gets_a_camera_a_page_and_a_port_for_predictions(shell, tmp_path):
    """The camera is a server of one snapshot, in the aggregator's container."""
    need_program("curl")
    (commands,) = read_commands("A worker with a camera")
    commands, replaced = re.subn(r'rtsp://[^"]+', "http://aggregator:8000/1.jpg", commands)
    assert replaced == 1
    page_port = free_port()
    serve_port = free_port()
    ports = f"export NEUROFED_CAMERA_PAGE=127.0.0.1:{page_port} NEUROFED_CAMERA_SERVE=127.0.0.1:{serve_port}\n"
    with forward_published_port(page_port), forward_published_port(serve_port):
        output = shell(ports + commands.replace(":8070", f":{serve_port}"))
        assert re.search(r'"class": ?"right"', output), output
        page, token = re.search(r"page: +(\S+)\ntoken: (\S+)\n", output).groups()
        serve_snapshot(shell, tmp_path / "snapshot.jpg")  # only now: Compose 2 has made the aggregator's container anew

        def read_live_view():
            return json.loads(shell(f"curl -skf -H 'Authorization: Bearer {token}' {page}/api/board"))["camera"]["live"]

        wait_until(lambda: (read_live_view() or {}).get("answer"), "an answer for the camera")
        status = "curl -sk -o /dev/null -w '%{http_code}'"
        assert shell(f"{status} {page}/api/board") == "401"
        assert shell(f"{status} https://127.0.0.1:{serve_port}/health || true") == "000"
    shell("docker compose -f compose.yaml -f deploy/compose.camera.yaml rm --stop --force camera")


def test_a_backup_restores_keys_runs_and_state_and_overwrites_nothing(shell):
    back_up, restore = read_commands("Back up and restore")
    token = shell("docker compose exec aggregator entrypoint page")
    shell(back_up)
    assert shell("stat --format %a backup.tar.gz") == "600\n"
    assert {"state/worker-5/", "camera/frames/"} <= set(shell("tar -tf backup.tar.gz").splitlines())
    with pytest.raises(AssertionError, match="the volumes are not empty"):
        shell(restore)
    shell(REMOVE_ALL)
    shell(restore)
    assert shell("docker compose exec aggregator entrypoint page") == token
    assert "new.avi: right" in shell("docker compose run --rm cli predict new.avi --run actions")


def test_from_a_folder_of_images_to_an_upscaled_file(shell, files):
    (commands,) = read_commands("From images to an upscaled file")
    shell(commands.replace("submit", "submit --rounds 1"))
    assert count_updates(shell, "sharp") == ("super-resolution", 5)
    with Image.open(files / "small-x4.png") as image:
        assert image.size == (96, 96)


@pytest.mark.timeout(3600)
def test_the_service_cli_scores_gestures_at_each_site(shell, files, tmp_path):
    """It begins without volumes. The last worker reads the subfolder `worker-0`."""
    parts = files / "gesture-parts"
    write_gesture_sites(tmp_path, [*(parts / f"worker-{number}" for number in range(5)), files / "sixth"])
    shutil.copyfile(find_source(DEFAULT_BACKBONE).path, backbone := tmp_path / "resnet18.safetensors")
    backbone.chmod(0o644)
    shell(f"{REMOVE_ALL}; printf 'NEUROFED_FILES={files}\\nNEUROFED_WORKER_DATA={parts}\\n' >deploy/.env")
    shell(f"docker compose up --detach --wait; docker compose cp {backbone} aggregator:/cache/")

    def call(*arguments):
        return shell(" ".join(["docker compose run --rm cli", *arguments]))

    def train(run):
        call("submit", *GESTURE_RUN, "--data=own", f"--set=workload.backbone=/cache/{backbone.name}", f"--run-id={run}")
        call("monitor", run)

    def join_sixth():
        (parts / "worker-0").rename(parts / "worker-5")
        shutil.copytree(files / "sixth", parts / "worker-0")
        shell("echo NEUROFED_WORKERS=6 >>deploy/.env; docker compose up --detach --wait")

    check_gesture_sites(
        ("worker-2", parts / "worker-2"),
        "worker-6",
        train=train,
        score_sites=partial(call, "evaluate", "--data=own"),
        join_sixth=join_sixth,
        score_sixth_locally=partial(call, "evaluate", "sixth"),
    )
