"""A board's page on a real port, with a camera over HTTP."""

import contextlib
import errno
import hashlib
import io
import itertools
import queue
import ssl
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import ANY

import httpx
import numpy as np
import pytest
from PIL import Image
from support.cameras import iter_attempts
from support.common import need
from support.http_camera import HttpCamera
from support.predict import film, stored_run

from neurofed.api import trained_model
from neurofed.storage.files import convert_write_errors
from neurofed.v1.control_pb2 import RunSpec
from worker.camera import BoardCamera
from worker.page import app, serve
from worker.page.app import STATIC, Board
from worker.page.guesses import Guesses
from worker.page.labels import Labeller
from worker.page.previews import make_preview
from worker.page.progress import LabelProgress
from worker.serving.model import MODEL_FILE, ServedModel
from workloads.data.camera.address import parse_address
from workloads.data.camera.unlabelled import mark_unlabelled
from workloads.data.private.content import scan_folder

NASTY = "<img src=x onerror='alert(1)'> ü"


@contextlib.contextmanager
def open_page(root: Path, address: str = "", window_s: float | None = None) -> Iterator[SimpleNamespace]:
    folder, state = root / "data", root / "state"
    folder.mkdir(exist_ok=True)
    model = ServedModel(state, ["gate"])
    camera = BoardCamera(parse_address(address), model, "gate", folder, state, bool, window_s) if address else None
    with camera or contextlib.nullcontext(), contextlib.closing(Guesses(model, "gate")) as guesses:
        parts = Labeller(folder, bool), guesses, LabelProgress(state, "gate", folder), camera
        url = serve.serve_page(Board("gate-1", "gate", model, *parts), "0", state)
        token = (state / serve.TOKEN_FILE).read_text().split()[1]
        with httpx.Client(base_url=url, headers={"x-neurofed": "1"}, trust_env=False, verify=False) as client:
            client.post("api/session", content=token).raise_for_status()
            yield SimpleNamespace(client=client, folder=folder, model=model, token=token, camera=camera)


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    """A page without a camera, on which the frame `a.jpg` waits."""
    with open_page(tmp_path_factory.mktemp("board")) as page:
        mark_unlabelled(page.folder / "unlabelled")
        Image.new("RGB", (800, 600)).save(page.folder / "unlabelled" / "a.jpg")
        (page.folder / "open").mkdir()
        yield page


def assert_refused(page, status: int, fields: dict | None = None, headers: dict | None = None) -> None:
    before = sorted(page.folder.parent.rglob("*"))
    fields = {"frames": ["a.jpg"], "class": "open", **(fields or {})}
    request = page.client.build_request("POST", "api/label", json=fields, headers=headers)
    for name in [name for name, value in request.headers.items() if not value]:
        del request.headers[name]
    assert page.client.send(request).status_code == status
    assert sorted(page.folder.parent.rglob("*")) == before


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"cookie": ""}, 401),
        ({"cookie": "", "authorization": "Bearer another-token-1234"}, 401),
        ({"origin": "http://other.example"}, 403),
        ({"origin": "http://127.0.0.1:1", "sec-fetch-site": "same-site"}, 403),
        ({"x-neurofed": ""}, 403),
    ],
)
def test_a_label_needs_the_token_and_the_pages_origin(page, headers: dict, status: int) -> None:
    assert_refused(page, status, headers=headers)


@pytest.mark.parametrize("path", ["api/board", "api/frames/a.jpg", "api/live/1", "api/example?path=open/a.jpg"])
def test_nothing_of_the_board_is_seen_without_the_token(page, path: str) -> None:
    assert page.client.get(path, headers={"authorization": "Bearer none"}).status_code == 401


@pytest.mark.parametrize(
    "name",
    [
        *("../state", "..", ".", "open/inner", "/", "a\\b", "", " open", "a\0b", "a\nb", ".hidden", "x" * 101),
        *("猫" * 90, "unlabelled", "Open", "test", "images", "a.part", None, ["open"]),
    ],
)
def test_a_class_name_is_no_path(page, name: object) -> None:
    assert_refused(page, 400, {"class": name})


@pytest.mark.parametrize("frames", [["../../state/page.token"], [".neurofed-unlabelled"], ["a.jpg", "gone.jpg"]])
def test_only_waiting_frames_are_labelled_or_shown(page, frames: list[str]) -> None:
    assert_refused(page, 409, {"frames": frames})
    assert page.client.get(f"api/frames/{frames[-1].replace('/', '%2F')}").status_code == 404


@pytest.mark.parametrize("content", [b"", b"[]", b"[" * 100_000, b'{"frames": [1]}', b'{"frames": "a.jpg"}', b"\xff"])
def test_malformed_requests_are_explained(page, content: bytes) -> None:
    for change in ("label", "discard", "undo", "classes", "keep", "crop", "relabel", "delete", "rename-class"):
        assert page.client.post(f"api/{change}", content=content).status_code == 400


def test_a_class_name_stays_text(page) -> None:
    assert Image.open(io.BytesIO(page.client.get("api/frames/a.jpg").content)).size == (400, 300)
    page.client.post("api/label", json={"frames": ["a.jpg"], "class": NASTY}).raise_for_status()
    answer = page.client.get("api/board")
    assert (page.folder / NASTY / "a.jpg").exists()
    assert answer.json()["classes"].count({"name": NASTY, "examples": 1, "in_model": False, "key": ANY}) == 1
    assert "script-src 'self';" in answer.headers["content-security-policy"]
    assert not any("HTML" in path.read_text() for path in STATIC.glob("*.js"))
    page.client.post("api/undo", json=answer.json()["last_step"]).raise_for_status()


@pytest.mark.parametrize("path", ["../state/page.token", "unlabelled/a.jpg", "open/../unlabelled/a.jpg", "open", ""])
def test_only_examples_are_reviewed(page, path: str) -> None:
    assert page.client.get("api/example", params={"path": path}).status_code == 404
    for change in ("relabel", "delete"):
        assert page.client.post(f"api/{change}", json={"frames": [path], "class": "open"}).status_code == 409


def test_every_frame_and_example_can_be_reached(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(app, "_MAX_FRAMES", 2)
    mark_unlabelled(tmp_path / "data" / "unlabelled")
    (tmp_path / "data" / NASTY).mkdir()
    for number in range(3):
        for name in (f"unlabelled/{number}.jpg", f"{NASTY}/{number} #&.png"):
            Image.new("L", (8, 8)).save(tmp_path / "data" / name)
    with open_page(tmp_path) as page:
        for label, pattern in (("", "{}.jpg"), (NASTY, NASTY + "/{} #&.png")):
            for offset, numbers in ((0, "01"), (2, "2"), (4, "2")):
                frames = page.client.get("api/board", params={"class": label, "offset": offset}).json()["frames"]
                assert [frame["name"] for frame in frames] == list(map(pattern.format, numbers))
        page.client.get("api/example", params={"path": frames[0]["name"]}).raise_for_status()
        assert page.client.get("api/board?offset=-1").status_code == 400


def test_other_machines_get_https_with_a_certificate_that_stays(tmp_path: Path, monkeypatch, caplog) -> None:
    monkeypatch.setattr(serve, "is_loopback", lambda _: False)
    caplog.set_level("INFO")
    board = Board("b", "gate", model := ServedModel(), Labeller(tmp_path, bool), Guesses(model, "gate"), None)
    urls = [httpx.URL(serve.serve_page(board, "127.0.0.1:0", tmp_path)) for _ in range(2)]
    (certificate,) = {ssl.get_server_certificate((url.host, url.port)) for url in urls}
    assert urls[0].scheme == "https"
    assert hashlib.sha256(ssl.PEM_cert_to_DER_cert(certificate)).hexdigest() in caplog.text
    assert (tmp_path / serve.TOKEN_FILE).read_text().split()[1] not in caplog.text
    assert {path.stat().st_mode & 0o777 for path in tmp_path.iterdir()} == {0o600}


@pytest.mark.slow
def test_a_clip_has_a_moving_preview(tmp_path: Path) -> None:
    need("av", "video")
    frames = np.arange(0, 240, 10, dtype=np.uint8)[:, None, None] * np.ones((32, 32), np.uint8)
    content, _ = make_preview(film(tmp_path / "clip.avi", frames).rename(tmp_path / "clip.mkv"))
    assert Image.open(io.BytesIO(content)).n_frames == 12


@pytest.mark.slow
def test_a_camera_is_cropped_for_good_and_a_model_guesses_its_frames(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("workloads.data.camera.stillness.MAX_AGE_S", 3600)
    need("av", "video")

    def wait_for(holds) -> dict:
        return next(board for _ in iter_attempts("the page") if holds(board := page.client.get("api/board").json()))

    with HttpCamera("Basic") as camera:
        with open_page(tmp_path, camera.format_address("stream", "me:wrong@")) as page:
            board = wait_for(lambda board: "refuses the user" in board["camera"]["problem"])
            assert "wrong" not in str(board)
            for wrong in ([0.5, 0, 0.6, 1], [0, 0, 0, 1], [0, 0, 1], ["0", 0, 1, 1]):
                assert page.client.post("api/crop", json={"crop": wrong}).status_code == 400
            page.client.post("api/crop", json={"crop": [0.5, 0.25, 0.5, 0.5]}).raise_for_status()
        spec = RunSpec(workload="image-classification", preset="tiny", data="gate", settings={"classes": "a,b"})
        stored_run(tmp_path, "yard", spec)
        trained_model.write(trained_model.load_from_run("yard", tmp_path), tmp_path / "state" / MODEL_FILE)
        with open_page(tmp_path, camera.format_address("stream", "me:s%40cret@")) as page:
            live = wait_for(lambda board: board["camera"]["live"])["camera"]["live"]
            assert Image.open(io.BytesIO(page.client.get(f"api/live/{live['number']}").content)).size == (64, 48)
            page.client.post("api/keep", json=live).raise_for_status()
            board = wait_for(lambda board: all(frame["guess"] for frame in board["frames"]))
            asked, guess = [], page.model.predict
            page.model.predict = lambda *arguments: asked.append(camera.grey) or guess(*arguments)
            shown = board["camera"]["live"]
            again = wait_for(lambda board: board["camera"]["live"] != shown)["camera"]["live"]
            camera.grey = 110
            wait_for(lambda _: asked)
    assert (asked, again["answer"]) == ([110], live["answer"]), "only a changed frame reaches the network"
    assert board["frames"][-1]["guess"]["classes"] == live["answer"]["classes"][:1]
    assert [one["name"] for one in board["classes"]] == ["a", "b"]
    assert {Image.open(io.BytesIO(path.read_bytes())).size for path in page.folder.glob("unlabelled/*.jpg")} == {
        (32, 24)
    }
    assert page.model.activity.describe("size").answers >= 1


@pytest.mark.slow
def test_an_empty_folder_gets_clips_of_actions_but_none_of_a_still_scene(tmp_path: Path) -> None:
    need("av", "video")
    need("cv2", "video")
    places = itertools.cycle(range(0, 50, 3))

    def film_movement() -> bytes:
        image = Image.new("L", (64, 48), 100)
        image.paste(Image.new("L", (10, 10), 255), (next(places), 20))
        image.save(jpeg := io.BytesIO(), "JPEG")
        return jpeg.getvalue()

    with HttpCamera() as camera, open_page(tmp_path, camera.format_address("stream"), 0.5) as page:
        boards = (page.client.get("api/board").json() for _ in iter_attempts("the page"))
        still = next(board for board in boards if board["camera"]["live"])
        assert (still["camera"]["live"]["awaits_action"], still["frames"]) == (True, [])
        camera.film = film_movement
        names = [frame["name"] for frame in next(board for board in boards if board["waiting"] >= 2)["frames"][:2]]
        page.client.post("api/label", json={"frames": names, "class": "slide"}).raise_for_status()
    summary, listing = scan_folder(page.folder)
    assert summary == ("clips", 2, ("slide",))
    assert len({example.group for example in listing.examples}) == 1


def test_the_link_to_the_page_follows_the_boards_address(tmp_path: Path, monkeypatch) -> None:
    hosts = queue.Queue()
    monkeypatch.setattr(serve, "_ALL_INTERFACES", ["127.0.0.1"])
    monkeypatch.setattr(serve, "_ADDRESS_INTERVAL_S", 0.01)
    monkeypatch.setattr(serve, "_choose_public_host", lambda *_: hosts.get())
    board = Board("b", "gate", model := ServedModel(), Labeller(tmp_path, bool), Guesses(model, "gate"), None)
    hosts.put("old")
    url = serve.serve_page(board, "0", tmp_path)
    hosts.put("new")
    links = (model.activity.page_url for _ in iter_attempts("the new address"))
    assert next(link for link in links if link != url) == url.replace("old", "new")


@pytest.mark.slow
def test_a_full_disk_of_frames_is_reported_without_a_path_until_it_has_room(tmp_path: Path, monkeypatch) -> None:
    need("av", "video")

    def refuse(path: Path, _: bytes) -> None:
        with convert_write_errors(path):
            raise OSError(errno.ENOSPC, "No space left on device")

    with HttpCamera() as camera, contextlib.ExitStack() as full_disk:
        patch = full_disk.enter_context(monkeypatch.context())
        patch.setattr("workloads.data.camera.unlabelled.write_atomically", refuse)
        with open_page(tmp_path, camera.format_address("stream")) as page:
            problems = (page.camera.frames_problem for _ in iter_attempts("a change of the problem"))
            assert next(filter(None, problems)) == "No space left on device"
            monkeypatch.setattr(page.camera, "_answer_anew", lambda *_: None)  # no further frame needs a label
            full_disk.close()
            assert "" in problems
    assert list(page.folder.glob("unlabelled/*.jpg"))
