"""The README's three uses together: Compose starts, a board joins by its line, and a browser asks the trained model.

CI runs each use once. The drills then manage the same boards, and each builds on the one before. The videos are real if
NEUROFED_DATA names them, and else generated. The board is a container with systemd, and without a compiler. Its package
index is the mirror of deploy/ci/engine.sh.
"""

import contextlib
import json
import os
import re
import subprocess
import sys
import tarfile
from pathlib import Path

import numpy as np
import pytest
from drills.upgrade import ENGINE_HOST, NEUROFED, Board, wait_until
from support.backbones import write_tiny_resnet
from support.browser import launch_browser, upload
from support.common import need
from support.docker import ROOT, choose_oldest_compose, copy_compose_files, forward_published_port, need_engine
from support.folders import CLASSES, write_video
from support.testbed.processes import free_port

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(1800)]

HOST = ENGINE_HOST
REMOVE_ALL = "docker compose --profile '*' down --volumes --remove-orphans"
FOLDERS = (*(f"parts/worker-{number}" for number in range(1, 6)), "board")


def read_commands(link):
    """The README's block of commands after a link to the manual."""
    return (ROOT / "README.md").read_text().split(f"(docs/{link})")[1].split("```")[1]


def write_real_videos(folder, archive_path):
    """Each worker gets one person. Returns the class of a clip of another person, and the run's options."""
    from huggingface_hub import hf_hub_download

    with tarfile.open(archive_path) as archive:
        clips = {member.name: archive.extractfile(member).read() for member in archive if member.isfile()}
    for worker, person in zip(FOLDERS, (1, 2, 4, 5, 7, 8), strict=True):
        for action in ("bend", "walk", "wave2"):
            (folder / worker / action).mkdir(parents=True)
            for name in sorted(name for name in clips if f"/{action}/p{person}/" in name)[:4]:
                (folder / worker / action / Path(name).name).write_bytes(clips[name])
    (folder / "new.mp4").write_bytes(clips[min(name for name in clips if "/walk/p3/" in name)])
    backbone = Path(hf_hub_download("timm/resnet18.a1_in1k", "model.safetensors"))
    (folder / "resnet.safetensors").write_bytes(backbone.read_bytes())
    return "walk", "--preset fine-tuned"


def write_generated_videos(folder):
    rng = np.random.default_rng(0)
    for worker in FOLDERS:
        for label in CLASSES:
            (folder / worker / label).mkdir(parents=True)
            for number in range(7):
                write_video(folder / worker / label / str(number), label, rng)
    write_video(folder / "new", "right", rng)
    write_tiny_resnet(folder / "resnet.safetensors").chmod(0o644)
    return "right", "--set workload.size=48"


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    need("av", "video")
    need_engine().close()
    folder = tmp_path_factory.mktemp("videos")
    archive = Path(os.environ.get("NEUROFED_DATA", "NEUROFED_DATA"), "video/weizmann9.tar")
    label, options = write_real_videos(folder, archive) if archive.exists() else write_generated_videos(folder)
    return folder, label, options


@pytest.fixture(scope="module")
def shell(videos, tmp_path_factory):
    """Runs commands in a clone whose containers are up. Returns their output."""
    clone = copy_compose_files(tmp_path_factory.mktemp("clone"))
    (clone / "deploy/.env").write_text(f"NEUROFED_WORKER_DATA={videos[0]}/parts\n")
    environment = os.environ | {"COMPOSE_PROJECT_NAME": "neurofed-uses", "NEUROFED_PAGE": f"127.0.0.1:{free_port()}"}
    environment |= choose_oldest_compose()

    def run(commands):
        done = subprocess.run(
            ["bash", "-ec", commands], cwd=clone, env=environment, input="", capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]
        return done.stdout

    run(REMOVE_ALL)
    try:
        start, _ = read_commands("compose.md").strip().splitlines()
        run(start)
        yield run
    finally:
        run(REMOVE_ALL)


@contextlib.contextmanager
def start_board(name, videos):
    if os.geteuid() != 0:
        pytest.skip("needs root")
    subprocess.run([ROOT / "deploy/ci/board.sh"], check=True)
    engine = need_engine()
    engine.api.timeout = 1200  # a compiler says nothing for minutes
    board = Board(engine, name, {"/srv/videos": videos[0] / "board"}, "bridge")
    try:
        board.wait_for_systemd()
        board.use_mirror()
        yield board
    finally:
        board.container.remove(force=True, v=True)
        engine.close()


@pytest.fixture(scope="module")
def line(shell):
    return shell(read_commands("federation.md#add-a-board").replace("agg.example", HOST))


@pytest.fixture(scope="module")
def board(videos, line):
    """It has refused a changed installer, and then joined by its line."""
    with start_board("neurofed-uses-board", videos) as board:
        code, told = board.try_command("sh", "-c", line.replace(" && echo", ' && echo >>"$f" && echo', 1))
        assert (code, "FAILED" in told) == (1, True)
        assert board.try_command("test", "-e", "/opt/neurofed")[0] == 1

        board("sh", "-c", "useradd pi && echo 'pi ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/pi")
        told = board("runuser", "-u", "pi", "--", "sh", "-c", line)
        assert "the worker has joined" in told
        assert re.search("kernels .*built with the package", told)
        assert len(told.splitlines()) <= 35, told
        yield board


@pytest.fixture(scope="module")
def run_options(shell, videos):
    folder, _, options = videos
    shell(f"docker compose cp {folder}/resnet.safetensors aggregator:/cache/")
    return f"{options} --data own --set workload.backbone=/cache/resnet.safetensors"


@pytest.fixture(scope="module")
def second_board(videos):
    """It has a small /tmp, no sudo, and the host name of the first."""
    with start_board("neurofed-uses-second", videos) as board:
        board("sh", "-c", "mount -o remount,size=100m /tmp && rm /usr/bin/sudo && hostname neurofed-uses-board")
        yield board


@pytest.fixture
def page(shell):
    """The aggregator's page, after the operator's login."""
    show_page, _ = read_commands("monitor.md").strip().splitlines()
    _, url, _, token = shell(show_page).split()
    with forward_published_port(int(url.rpartition(":")[2])), launch_browser() as browser:
        page = browser.new_context(ignore_https_errors=True).new_page()
        page.set_default_timeout(240_000)
        page.goto(url)
        page.get_by_label("Token").fill(token)
        page.get_by_role("button", name="Log in").click()
        yield page


def test_compose_starts_five_workers(shell):
    assert len(json.loads(shell("docker compose run --rm cli workers --json"))) == 5


def test_removing_a_compose_worker_is_refused(shell):
    """The later tests run `up` again, and train with this worker."""
    assert "NEUROFED_WORKERS=4" in shell("! docker compose run --rm cli workers --remove worker-5 2>&1")


def test_the_workers_reach_neither_the_host_nor_the_outside(shell):
    def list_networks(service):
        (container,) = json.loads(shell(f"docker inspect neurofed-uses-{service}-1"))
        return list(container["NetworkSettings"]["Networks"])

    workers, front = json.loads(shell("docker network inspect neurofed-uses_workers neurofed-uses_front"))
    assert (workers["Internal"], front["Internal"]) == (True, False)
    assert list_networks("worker") == [workers["Name"]]
    assert front["Name"] in list_networks("aggregator")
    on_the_host = "docker run --rm --network host --entrypoint ip neurofed-worker"
    assert shell(f"{on_the_host} -4 address show br-{workers['Id'][:12]}") == ""


@pytest.mark.drill
def test_the_dialog_says_what_to_change_until_the_host_has_a_name(page):
    page.get_by_role("button", name="Add a board").click()
    page.get_by_role("button", name="Make the invitation").click()
    page.get_by_role("status").filter(has_text="NEUROFED_PUBLIC_HOST").wait_for()
    assert page.locator("#invite-steps li").count() == 0


def test_a_board_joins_by_its_line_and_only_once(shell, board, line):
    assert board("sh", "-c", "cat /opt/neurofed/a/lib/*/site-packages/torch-*/INSTALLER").strip() == "uv"
    assert board(NEUROFED, "--version") == shell("docker compose run --rm cli --version")
    assert shell("docker compose exec aggregator find /tls /runs /pki -name ca.key") == ""

    code, told = board.try_command("sh", "-c", line)
    assert (code, "already used" in told) == (8, True)


@pytest.mark.drill
def test_a_boards_installation_is_small(board):
    """To save time, this board was installed without the bytecode that a real one has."""
    assert board("cat", "/opt/neurofed/a/extras.txt").strip() == "video"
    compile_all = "import compileall; compileall.compile_dir('/opt/neurofed/a/lib', quiet=2)"
    board("/opt/neurofed/a/bin/python", "-c", compile_all)
    size_mb = int(board("du", "-s", "--block-size=1000000", "/opt/neurofed").split()[0])
    sys.stderr.write(f"the installation takes {size_mb} MB\n")
    assert size_mb <= 1500


def test_a_board_keeps_what_plug_ins_use(board):
    uses = "import pip, numpy.testing, sklearn.datasets; print(len(sklearn.datasets.load_digits().data))"
    assert board("/opt/neurofed/a/bin/python", "-c", uses).strip() == "1797"


def test_all_six_train_a_round(shell, board, run_options):
    _, submit = read_commands("compose.md").strip().splitlines()
    _, monitor = read_commands("monitor.md").strip().splitlines()
    shell(f"{submit.replace('--rounds 3', '--rounds 1')} {run_options} --run-id six")
    shell(monitor)
    report = json.loads(shell("docker compose exec aggregator cat /runs/six/report.json"))
    trained = {worker["name"] for worker in report["rounds"][-1]["workers"] if worker["state"] == "done"}
    assert trained == {"board-1", *(f"worker-{number}" for number in range(1, 6))}


def test_a_browser_uploads_a_clip_and_gets_its_class(page, videos):
    folder, label, _ = videos
    (clip,) = folder.glob("new.*")
    assert upload(page, clip).startswith(label)


@pytest.mark.drill
def test_a_board_serves_its_administrator_and_hides_its_frames_from_other_users(board):
    def run_as(user, command):
        return board.try_command("runuser", "-u", user, "--", "sh", "-c", command)

    python = "/opt/neurofed/a/bin/python"
    board("sh", "-c", "useradd guest && mkdir /srv/frames /srv/camera")
    board(python, "-c", "from PIL import Image; Image.effect_noise((64, 48), 50).save('/srv/camera/1.jpg')")
    board("systemd-run", python, "-m", "http.server", "--bind=127.0.0.1", "--directory=/srv/camera", "8000")
    videos = ("--data", "own=/srv/videos")
    camera = ("--data", "frames=/srv/frames", "--camera", "http://127.0.0.1:8000/1.jpg")
    board("/opt/neurofed/install.sh", *camera, *videos, "--serve", "8070")
    ask = f"{NEUROFED} predict /srv/camera/1.jpg --worker 127.0.0.1:8071"
    code, told = run_as("guest", ask)
    assert (code, "does not serve the user guest" in told) == (53, True), told
    assert run_as("pi", ask)[0] != 53

    def list_frames():
        return board("find", "/srv/frames", "-name", "*.jpg", "-printf", "%m %g\n").splitlines()

    wait_until(list_frames, "a frame")
    assert set(list_frames()) == {"660 neurofed-data"}
    assert run_as("guest", "ls /srv/frames/unlabelled")[0] != 0
    board("/opt/neurofed/install.sh", "--camera", "off", "--data", "frames=/srv/frames", *videos)
    assert board.unit("SupplementaryGroups") == "neurofed-data"


@pytest.mark.drill
def test_the_dialog_gives_the_line_for_an_upgrade_which_keeps_a_changed_option(page, board):
    board("/opt/neurofed/install.sh", "--memory", "900M")
    code, told = board.try_command("/opt/neurofed/install.sh", "--memory", "2G", "--chip", "/etc/hostname")
    assert (code, "the settings before are back, and the worker has joined again" in told) == (60, True), told
    page.get_by_role("button", name="Add a board").click()
    page.get_by_role("button", name="Upgrade installed boards").click()
    told = board("sh", "-c", page.locator("#invite-steps code").inner_text())
    assert "has these packages" in told
    assert board.unit("StatusText") == f"joined {HOST}:9050 as board-1"
    assert board.unit("MemoryMax") == str(900 << 20)


@pytest.mark.drill
def test_the_board_can_be_revoked(shell, board):
    assert "board-1" in shell("docker compose run --rm provision provision revoke board-1")
    code, told = board.try_command("/opt/neurofed/install.sh")
    assert (code, "is revoked" in told) == (60, True)


def list_conditions(shell, *options):
    listed = json.loads(shell(f"docker compose run --rm cli workers --json --invitations {' '.join(options)}"))
    return {row["name"]: row["condition"] for row in listed if not row["name"].startswith("worker-")}


@pytest.mark.drill
def test_two_boards_join_by_one_line_and_a_third_is_refused(shell, board, second_board, videos):
    assert list_conditions(shell) == {"board-1": "removed"}
    line = shell("docker compose run --rm cli invite hall --uses 2 --data own=/srv/videos")
    assert list_conditions(shell, "--remove", "board-1") == {"hall": "invited"}
    for one in (board, second_board):
        assert "the worker has joined" in one("sh", "-c", line)
    with start_board("neurofed-uses-third", videos) as third:
        code, told = third.try_command("sh", "-c", line)
        assert (code, "already used by all of its 2 boards" in told) == (8, True)
    assert list_conditions(shell) == {"neurofed-uses-board": "idle", "neurofed-uses-board-2": "idle"}


@pytest.mark.drill
def test_a_run_finishes_without_a_board_that_is_removed_during_it(shell, second_board, run_options):
    shell(f"docker compose run --rm cli submit {run_options} --run-id seven --rounds 10")
    events = "docker compose exec aggregator cat /runs/seven/events.jsonl"
    wait_until(lambda: re.search(r'"task_sent".*board-2", ?"round": ?1', shell(events)), "the first round")
    assert "neurofed-uses-board-2" not in list_conditions(shell, "--remove", "neurofed-uses-board-2")
    assert shell(events).count('"round_started"') < 10, "the removal came too late to show anything"
    shell("docker compose run --rm cli monitor")
    report = json.loads(shell("docker compose exec aggregator cat /runs/seven/report.json"))
    assert (report["state"], len(report["rounds"][-1]["workers"])) == ("completed", 6)
    wait_until(lambda: second_board.unit("ExecMainStatus") == "53", "the end of its tries")


@pytest.mark.drill
def test_after_uninstalling_a_board_has_no_key_and_no_cached_example(second_board):
    def search():
        places = "/etc /home /opt /root /run /tmp /var"
        keys = f"grep -rlsI --devices=skip --exclude='*.py' -e '-BEGIN.*PRIVATE KEY-' -e '\"secret\":' {places}"
        caches = f"find {places} -type f '(' -path '*decoded-examples*' -o -name '*.safetensors' ')'"
        return second_board.try_command("sh", "-c", f"{keys}; {caches}")[1]

    videos = second_board("find", "/srv/videos")
    assert all(found in search() for found in ("tls.key", "join.token", "decoded-examples"))
    second_board("/opt/neurofed/install.sh", "--uninstall")
    assert search() == ""
    assert second_board("find", "/etc", "/opt", "/var", "-name", "neurofed*") == ""
    assert second_board("find", "/srv/videos") == videos


def scale_workers(shell, count):
    shell(f"echo NEUROFED_WORKERS={count} >>deploy/.env && docker compose up --detach --wait")

    def list_connected():
        listed = json.loads(shell("docker compose run --rm cli workers --json"))
        return {row["name"] for row in listed if row["state"] != "lost" and row["name"].startswith("worker-")}

    expected = {f"worker-{number}" for number in range(1, count + 1)}
    wait_until(lambda: list_connected() == expected, f"the first {count} workers")


@pytest.mark.drill
def test_fewer_workers_keep_the_lowest_names(shell):
    shell("echo NEUROFED_WORKER_THREADS=1 >>deploy/.env")
    scale_workers(shell, 2)


@pytest.mark.drill
def test_a_stopped_compose_worker_can_be_removed_and_started_again(shell):
    assert "worker-3" not in shell("docker compose run --rm cli workers --remove worker-3")
    scale_workers(shell, 3)
