"""A whole ARM system with a Raspberry Pi 5's traits joins by invitation. A check before a release, as root on Debian.

    NEUROFED_PI=1 NEUROFED_DATA=FOLDER pytest -s tests/e2e/test_pi.py

It prints the board's kernel, page size and peak memory. Emulation shows nothing of a board's speed or energy.
"""

import base64
import functools
import http.server
import io
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import threading
import time
from pathlib import Path

import pytest
from PIL import Image
from support.docker import ROOT, wait_until
from support.imdn_source import find_weights
from support.lines import free_ports
from support.pi import AGGREGATOR, INDEX_PORT, PATIENCE_S, EmulatedPi, build_system

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.timeout(4 * PATIENCE_S),
    pytest.mark.skipif(not os.environ.get("NEUROFED_PI"), reason="takes an hour: NEUROFED_PI=1 asks for it"),
]

OTHERS = ("b", "c", "d", "e")
ACTIONS = ("bend", "walk", "wave2")
_PREDICT = """
import sys, urllib.request
with open(sys.argv[2], "rb") as file:
    print(urllib.request.urlopen("http://127.0.0.1:8070/predict?model=" + sys.argv[1], file.read()).read().decode())
"""


def show_progress(text):
    sys.stderr.write(f"{time.strftime('%T')} {text}\n")


def write_data(folder):
    """Each worker gets the videos of one person, and the quarters of one photo. The board also gets two requests."""
    real = Path(os.environ.get("NEUROFED_DATA", "NEUROFED_DATA"))
    if not real.is_dir():
        pytest.skip("needs video/weizmann9.tar, sr/Set5 and sr/imdn in NEUROFED_DATA")
    with tarfile.open(real / "video/weizmann9.tar") as archive:
        clips = {member.name: archive.extractfile(member).read() for member in archive if member.isfile()}
    photos = sorted((real / "sr/Set5").glob("*.png"))
    for worker, person, photo in zip(("pi", *OTHERS), (1, 2, 4, 5, 7), photos, strict=True):
        for action in ACTIONS:
            target = folder / worker / "videos" / action
            target.mkdir(parents=True)
            for name in sorted(name for name in clips if f"/{action}/p{person}/" in name)[:4]:
                (target / Path(name).name).write_bytes(clips[name])
        (folder / worker / "photos").mkdir()
        with Image.open(photo) as image:
            side = min(image.size) // 2
            for left, top in ((0, 0), (0, side), (side, 0), (side, side)):
                image.crop((left, top, left + side, top + side)).save(folder / worker / f"photos/{left}-{top}.png")
    (folder / "pi/new.mp4").write_bytes(clips[min(name for name in clips if "/walk/p3/" in name)])
    with Image.open(photos[0]) as image:
        image.resize((32, 32)).save(folder / "pi/new.png")


@pytest.fixture
def system():
    show_progress("building the system")
    return build_system()


@pytest.fixture
def index_port(system, tmp_path):
    """A package index on the loopback interface. deploy/release.sh finds the dependencies for the board."""
    environment = {"TORCH_BACKEND": "", **os.environ, "PYTHON_VERSION": "3.13", "PYTHON": sys.executable}
    command = [ROOT / "deploy/release.sh", "--only", "aarch64", "--extras", "video"]
    made = subprocess.check_output(command, env=environment, text=True).split()[-1]
    folder = Path(shutil.move(ROOT / made, tmp_path / "index"))
    (wheel,) = folder.glob("neurofed-*.whl")
    wheel.unlink()
    download = [sys.executable, "-m", "pip", "download", "-q", "-c", ROOT / "constraints.txt", "-d", folder]
    subprocess.run([*download, "hatchling"], check=True)
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=folder)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


def read_unit(pi, name):
    return pi.run("systemctl", "show", "neurofed-worker", "--value", "--property", name)


def check_traits(pi):
    assert pi.run("getconf", "PAGESIZE") == "16384"
    assert "transparent_hugepage" not in pi.run("ls", "/sys/kernel/mm")
    assert "memory" not in pi.run("cat", "/sys/fs/cgroup/cgroup.controllers")
    facts = "uname -srm; getconf PAGESIZE; cat /etc/debian_version; python3 -V; grep MemTotal /proc/meminfo; date"
    show_progress(pi.run("sh", "-c", facts))


def install(pi, federation):
    # Emulated, compiling all modules would take most of the time
    index = f"no-index = true\nfind-links = http://{AGGREGATOR}:{INDEX_PORT}/\ntrusted-host = {AGGREGATOR}"
    pi.run("sh", "-c", f"echo '[global]\n{index}\ntimeout = 600\n[install]\ncompile = false' >/etc/pip.conf")
    operator = ("--address", federation.address, "--tls-dir", "pki/operator")
    invited = federation.command("invite", "pi", *operator, "--serve=8070", "--data=videos=/srv/videos")
    assert invited.returncode == 0, invited.stderr
    told = pi.run("sh", "-c", f"{invited.stdout.strip()} --data photos=/srv/photos")
    show_progress(told)
    assert "aarch64, built with the package" in told
    assert read_unit(pi, "StatusText") == f"joined {AGGREGATOR}:9050 as pi"


def train(federation, data_name, *preset_options):
    """One round of the workload that `submit` chooses, which fails unless all five workers send an update."""
    options = ["--address", federation.address, "--tls-dir", "pki/operator", "--data", data_name, "--run-id", data_name]
    options += ["--rounds=1", "--min-workers=5", f"--round-timeout-s={PATIENCE_S}", f"--stall-timeout-s={PATIENCE_S}"]
    submitted = federation.command("submit", *options, *preset_options)
    assert submitted.returncode == 0, submitted.stderr
    show_progress(submitted.stderr.strip())
    wait_until(lambda: federation.events(data_name, "run_finished"), f"the run on {data_name}", PATIENCE_S)
    report = federation.report(data_name)
    assert (report["state"], report["reason"]) == ("completed", "")
    last = federation.events(data_name, "round_aggregated")[-1].round_aggregated
    assert (last.round, last.updates) == (1, 5)
    return report["workload"]


def predict(pi):
    """The board's answers for a video of another person, and for a small image."""
    answers = {}

    def is_answered():
        for model, file in (("photos", "/srv/new.png"), ("videos", "/srv/new.mp4")):
            done = pi.try_command("python3", "-c", _PREDICT, model, file)
            if done.returncode:
                assert re.search("Connection refused|Error 503|Error 404", done.stderr), done.stderr
                time.sleep(15)  # each attempt takes the board's processor from the worker
                return False
            answers[model] = json.loads(done.stdout)
        return True

    wait_until(is_answered, "the board's answers", PATIENCE_S)
    return answers


def test_a_pi_trains_on_videos_and_photos_and_answers_after_a_power_cut(federation, system, index_port, tmp_path):
    write_data(tmp_path)
    imdn = find_weights(tmp_path, quick=False)
    workers = [f"--worker={name}" for name in OTHERS]
    federation.command("provision", "init", "pki", f"--host={AGGREGATOR}", *workers).check_returncode()
    port = free_ports()
    options = ("--tls-dir=pki/server", f"--public-address={AGGREGATOR}:9050", "--grace-s=120")
    server = federation.start_server(*options, listen=f"127.0.0.1:{port}")
    for name in OTHERS:
        options = [f"--tls-dir=pki/worker-{name}", f"--state-dir={name}/state"]
        options += [f"--data={data}={name}/{data}" for data in ("videos", "photos")]
        federation.wait_for_join(federation.start("worker", "join", federation.address, *options))

    with EmulatedPi(system, tmp_path, tmp_path / "pi", port, index_port) as pi:
        check_traits(pi)
        install(pi, federation)
        assert train(federation, "videos", "--preset=fine-tuned") == "tclsta"
        assert (
            train(federation, "photos", "--preset=pretrained", f"--set=workload.backbone={imdn}") == "super-resolution"
        )
        answers = predict(pi)
        assert answers["videos"]["classes"][0]["class"] == "walk"
        assert Image.open(io.BytesIO(base64.b64decode(answers["photos"]["png"]))).size == (128, 128)
        assert read_unit(pi, "NRestarts") == "0"
        show_progress("peak memory: " + pi.run("grep", "VmHWM", f"/proc/{read_unit(pi, 'MainPID')}/status"))

        pi.cut_power()
        server.kill()  # so the models can only come from the board's disk
        pi.switch_on()
        assert predict(pi) == answers
        show_progress("the same answers after a power cut")
