"""An operator's upload on the page: its answer, its limits, and what is left of it."""

import asyncio
import base64
import contextlib
import io
import os
import signal
import tempfile
from pathlib import Path

import numpy as np
import pytest
from httpx import ASGITransport, AsyncClient
from PIL import Image
from support.folders import write_image, write_video
from support.predict import stored_run

import neurofed
from neurofed.security.identity import Role
from neurofed.v1.control_pb2 import RunSpec
from neurofed.web.gate import AccessControl
from server.fleet.service import FleetService
from server.runs.queue import RunManager
from server.web import upload_process, uploads
from server.web.app import build_app
from server.web.live_runs import Feeds

TOKENS = {"operator-token-123": Role.OPERATOR, "viewer-token-12345": Role.VIEWER}
OPERATOR, VIEWER = TOKENS


def store(folder, workload="image-classification", rounds=1, **settings):
    run = RunSpec(workload=workload, preset="tiny", data="own", settings=settings)
    return stored_run(folder / "runs", "r", run, rounds=rounds)


@pytest.fixture
def temporary(tmp_path, monkeypatch):
    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))
    return tmp_path / "tmp"


@contextlib.asynccontextmanager
async def open_page(folder):
    """Yields a function that uploads a file."""
    fleet = FleetService()
    runs = RunManager(folder / "runs", fleet)
    feeds = Feeds(runs, fleet)
    gate = AccessControl(build_app(runs, fleet, feeds, folder / "runs"), TOKENS, frozenset())

    def send(content, name="a.png", token=OPERATOR):
        headers = {"x-neurofed": "1", "authorization": f"Bearer {token}"}
        return client.post("/api/runs/r/predict", params={"name": name}, content=content, headers=headers)

    try:
        async with AsyncClient(transport=ASGITransport(gate), base_url="http://localhost") as client:
            yield send
    finally:
        feeds.close()
        await asyncio.to_thread(runs.close, stop=False)


def list_children():
    tasks = Path("/proc/self/task").iterdir()
    pids = [int(pid) for task in tasks for pid in (task / "children").read_text().split()]
    return [pid for pid in pids if b"upload_process" in Path(f"/proc/{pid}/cmdline").read_bytes()]


async def wait_for(holds):
    async with asyncio.timeout(60):
        while not holds():
            await asyncio.sleep(0.02)


def measure(png):
    return Image.open(io.BytesIO(base64.b64decode(png))).size


def test_what_is_refused_starts_no_process(tmp_path, monkeypatch):
    store(tmp_path, rounds=0)
    monkeypatch.setattr(uploads, "available_bytes", lambda: 100 << 20)

    async def scenario():
        async with open_page(tmp_path) as send:
            answers = [await send(b"x", token=token) for token in ("nobody", VIEWER)]
            answers += [await send(b"x", name) for name in ("", "photo", "a.p g")]
            answers += [await send(content) for content in (b"", bytes(uploads.MAX_BYTES + 1), b"x")]
            assert not list_children()
            return answers

    answers = asyncio.run(scenario())
    assert [answer.status_code for answer in answers] == [401, 403, 400, 400, 400, 400, 413, 503]
    assert "give it more" in answers[-1].json()["error"]


def test_a_late_or_killed_answer_leaves_nothing_behind(tmp_path, temporary, monkeypatch):
    store(tmp_path, rounds=0)

    async def scenario():
        async with open_page(tmp_path) as send:
            first = asyncio.ensure_future(send(b"x"))
            await wait_for(list_children)
            assert (await send(b"x")).status_code == 429
            os.kill(*list_children(), signal.SIGKILL)
            assert "ran out of memory" in (await first).json()["error"]
            monkeypatch.setattr(uploads, "ANSWER_S", 0.01)
            assert (await send(b"x")).status_code == 504
            assert (list_children(), list(temporary.iterdir())) == ([], [])

    asyncio.run(scenario())


@pytest.mark.slow
def test_the_answer_is_that_of_predict_and_the_file_is_not_kept(tmp_path, temporary, monkeypatch):
    run = store(tmp_path, classes="left,right")
    write_image(tmp_path / "a", "left", np.random.default_rng(0))
    (expected,) = neurofed.predict(tmp_path / "a.png", run=str(run))
    photo = (tmp_path / "a.png").read_bytes()
    (tmp_path / "server.py").write_text("raise SystemExit('a file of the user')")
    monkeypatch.chdir(tmp_path)

    async def scenario():
        async with open_page(tmp_path) as send:
            answer = (await send(photo, "../IMG 1.PNG")).json()
            (child,), files = list_children(), sorted(run.rglob("*"))
            assert os.getpriority(os.PRIO_PROCESS, child) > os.getpriority(os.PRIO_PROCESS, 0)
            refused = [await send(photo[:99]), await send(photo, "a.mp4")]
            assert not [path for path in temporary.rglob("*") if path.is_file()]
            assert list_children() == [child], "the next file does not wait for torch again"
            monkeypatch.setattr(uploads, "IDLE_S", 0.0)
            assert (await send(photo)).json() == answer
            await wait_for(lambda: not list(temporary.iterdir()))
            assert (list_children(), sorted(run.rglob("*"))) == ([], files)
            return answer, refused

    answer, refused = asyncio.run(scenario())
    assert {row["class"]: row["confidence"] for row in answer["classes"]} == pytest.approx(dict(expected.scores))
    assert (answer["run"], answer["round"], measure(answer["input"])) == ("r", 1, (48, 48))
    assert [one.status_code for one in refused] == [422, 422]
    assert refused[0].json()["error"].startswith("cannot be read as an image")
    assert "classifies images" in refused[1].json()["error"]


@pytest.mark.slow
def test_a_large_image_is_cut_to_its_centre_and_the_answer_says_so(tmp_path, monkeypatch):
    run = store(tmp_path, "super-resolution")
    monkeypatch.setattr(upload_process, "MAX_SIDE", 24)
    pixels = np.random.default_rng(0).integers(0, 255, (20, 40, 3), np.uint8)
    Image.fromarray(pixels).save(tmp_path / "wide.png")
    Image.fromarray(pixels[:, 8:32]).save(tmp_path / "centre.png")
    wide, centre = (upload_process.answer_file(run, tmp_path / name) for name in ("wide.png", "centre.png"))
    assert (measure(wide["input"]), measure(wide["png"])) == ((24, 20), (96, 80))
    assert wide.pop("warning").startswith("the image has 40x20 pixels, so the model got only its centre of 24x20")
    assert wide == centre


@pytest.mark.slow
def test_a_clip_gets_its_caption(tmp_path):
    run = store(tmp_path, "video-captioning")
    write_video(tmp_path / "a", "left", np.random.default_rng(0))
    answer = upload_process.answer_file(run, tmp_path / "a.avi")
    assert answer["caption"] == next(iter(neurofed.predict(tmp_path / "a.avi", run=str(run)))).caption
    assert measure(answer["input"]) == (255, 255)
