"""The page's port: who may see and do what, and what is answered."""

from __future__ import annotations

import asyncio
import os
import re
from pathlib import Path
from typing import Any

import pytest
from httpx import ASGITransport, AsyncClient, Response
from starlette.applications import Starlette
from starlette.datastructures import Headers
from support.web import COMPLETED, new_run

from neurofed.errors import AddressInUseError, ConfigError, CredentialsError, StorageError
from neurofed.events.log import EventLog
from neurofed.security.identity import Role
from neurofed.security.options import Security
from neurofed.v1 import monitor_pb2 as m
from neurofed.web.gate import AccessControl, name_cookie, read_tokens
from neurofed.web.routes import SHARED_STATIC
from server.fleet.service import FleetService
from server.runs.queue import RunManager
from server.web.app import STATIC, build_app
from server.web.live_runs import Feeds
from server.web.serve import WebServer

OPERATOR, VIEWER = "operator-token-123", "viewer-token-12345"
OWN_FILES = [path for folder in (STATIC, SHARED_STATIC) for path in folder.glob("*.*")]
TOKENS = {OPERATOR: Role.OPERATOR, VIEWER: Role.VIEWER}
CONTROL = {"x-neurofed": "1"}
NASTY = "<script>alert(1)</script>"

COOKIE = name_cookie(Headers())


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    run = new_run(tmp_path)
    (run.folder / "samples").mkdir()
    (run.folder / "samples" / "000001-0.png").write_bytes(b"a picture")
    (run.folder / "samples" / "other.png").write_bytes(b"no sample")
    samples = [m.Sample(file="samples/000001-0.png", caption=NASTY)]
    run.log.emit(m.SamplesPublished(round=1, samples=samples))
    run.log.emit(COMPLETED)
    run.log.close()
    return tmp_path


def ask(
    folder: Path, *requests: tuple[str, str, dict[str, Any]], tokens: dict[str, Role] | None = None
) -> list[Response]:
    """What the page answers to some requests of one client."""

    async def scenario() -> list[Response]:
        fleet = FleetService()
        runs = RunManager(folder, fleet)
        feeds = Feeds(runs, fleet)
        gate = AccessControl(build_app(runs, fleet, feeds, folder), tokens or {}, frozenset({"localhost"}))
        try:
            async with AsyncClient(transport=ASGITransport(gate), base_url="http://localhost:8080") as client:
                return [await client.request(method, path, **more) for method, path, more in requests]
        finally:
            feeds.close()
            await asyncio.to_thread(runs.close, stop=False)

    return asyncio.run(scenario())


def test_the_health_check_fails_once_the_thread_of_the_queue_has_ended(tmp_path: Path) -> None:
    async def scenario() -> list[int]:
        fleet = FleetService()
        runs = RunManager(tmp_path, fleet)
        app = build_app(runs, fleet, feeds := Feeds(runs, fleet), tmp_path)
        runs.start()
        async with AsyncClient(transport=ASGITransport(app), base_url="http://localhost:8080") as client:
            before = await client.get("/healthz")
            feeds.close()
            await asyncio.to_thread(runs.close, stop=False)
            return [before.status_code, (await client.get("/healthz")).status_code]

    assert asyncio.run(scenario()) == [200, 503]


def status(folder: Path, method: str, path: str, tokens: dict[str, Role] | None = None, **more: Any) -> int:
    return ask(folder, (method, path, more), tokens=tokens)[0].status_code


@pytest.mark.slow
def test_the_report_needs_a_login_and_the_model_an_operator(folder: Path) -> None:
    viewer, operator = ({"headers": {"authorization": f"Bearer {token}"}} for token in (VIEWER, OPERATOR))
    callers = ({}, viewer, operator)
    answers = ask(
        folder, *(("GET", f"/api/runs/r/{what}", who) for what in ("report", "model") for who in callers), tokens=TOKENS
    )
    assert [answer.status_code for answer in answers] == [401, 200, 200, 401, 403, 409]
    assert "data:image/png" in answers[1].text
    assert NASTY not in answers[1].text
    assert "sandbox" in answers[1].headers["content-security-policy"]
    assert answers[-1].json()["error"].startswith("r has no checkpoint yet")


def test_the_run_as_json(folder: Path) -> None:
    runs, snapshot = ask(folder, ("GET", "/api/runs", {}), ("GET", "/api/runs/r/snapshot", {}))
    assert runs.json()["active"] == "r"
    assert [run["state"] for run in runs.json()["runs"]] == ["completed"]
    assert snapshot.json()["run"]["workload"] == "w"
    assert [event["seq"] for event in snapshot.json()["events"]] == [1, 2, 3, 4, 5]


def test_the_stream_of_a_run_that_has_ended(folder: Path) -> None:
    whole, rest, wrong = ask(
        folder,
        ("GET", "/api/runs/r/events", {}),
        ("GET", "/api/runs/r/events", {"headers": {"last-event-id": "3"}}),
        ("GET", "/api/runs/r/events?after=x", {}),
    )
    assert whole.headers["content-type"].startswith("text/event-stream")
    assert whole.text.count("event: news") == whole.text.count("event: end") == 1
    assert '"seq":4' in rest.text.partition("event: news")[0]
    assert '"seq":3,' not in rest.text.partition("event: news")[0]
    assert wrong.status_code == 400


@pytest.mark.parametrize("path", ["/api/runs/nobody/snapshot", "/api/runs/nobody/events", "/api/runs/..%2fr/snapshot"])
def test_no_such_run(folder: Path, path: str) -> None:
    assert status(folder, "GET", path) == 404


def test_pictures_of_samples_and_nothing_else(folder: Path) -> None:
    found, other, outside = ask(
        folder,
        ("GET", "/api/runs/r/samples/000001-0.png", {}),
        ("GET", "/api/runs/r/samples/other.png", {}),
        ("GET", "/api/runs/r/samples/..%2f..%2fevents.jsonl", {}),
    )
    assert (found.content, found.headers["content-type"]) == (b"a picture", "image/png")
    assert (other.status_code, outside.status_code) == (404, 404)


def test_foreign_text_is_data_and_the_page_runs_nothing_inline(folder: Path) -> None:
    page, snapshot = ask(folder, ("GET", "/", {}), ("GET", "/api/runs/r/snapshot", {}))
    assert snapshot.headers["content-type"] == "application/json"
    assert snapshot.json()["run"]["samples"][0]["caption"] == NASTY
    for response in (page, snapshot):
        assert response.headers["x-content-type-options"] == "nosniff"
        policy = response.headers["content-security-policy"]
        assert "default-src 'none'" in policy
        assert "unsafe" not in policy
    scripts = "".join(path.read_text() for path in OWN_FILES if path.suffix == ".js")
    for door in ("innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("):
        assert door not in scripts


def test_the_page_loads_nothing_from_elsewhere_and_is_light() -> None:
    files = [path for folder in (STATIC, SHARED_STATIC) for path in folder.rglob("*") if path.is_file()]
    assert sum(path.stat().st_size for path in files) <= 300_000
    for path in OWN_FILES:
        assert "//" not in path.read_text().replace("http://www.w3.org/2000/svg", "").replace("// ", "")
    assert (STATIC / "vendor" / "uPlot.LICENSE").is_file()


@pytest.mark.parametrize("host", ["evil.example", "evil.example:8080", "127.0.0.1.evil.example", ""])
def test_a_page_of_another_name_gets_nothing(folder: Path, host: str) -> None:
    assert status(folder, "GET", "/api/runs", headers={"host": host}) == 421


@pytest.mark.parametrize("host", ["localhost:8080", "127.0.0.1:9", "[::1]:8080", "LOCALHOST"])
def test_this_machine_by_any_of_its_names(folder: Path, host: str) -> None:
    assert status(folder, "GET", "/api/runs", headers={"host": host}) == 200


def test_control_asks_for_a_header_that_other_pages_cannot_send(folder: Path) -> None:
    path = "/api/runs/r/pause"
    assert status(folder, "POST", path) == 403
    assert status(folder, "POST", path, headers={**CONTROL, "origin": "http://evil.example"}) == 403
    assert status(folder, "GET", path, headers=CONTROL) == 405
    # It gets through to the run, which has ended.
    assert status(folder, "POST", path, headers={**CONTROL, "origin": "http://localhost:8080"}) == 409
    assert status(folder, "POST", "/api/runs/r/explode", headers=CONTROL) == 404
    assert status(folder, "POST", "/api/workers/nobody/drain", headers=CONTROL) == 404
    assert status(folder, "POST", "/api/workers/nobody/forget", headers=CONTROL) == 404


@pytest.mark.parametrize(
    ("tokens", "site", "expected", "reason"),
    [
        (TOKENS, "same-origin", 409, ""),
        (TOKENS, "same-site", 403, "other web pages"),
        (TOKENS, "cross-site", 403, "other web pages"),
        (TOKENS, None, 403, "proxy_set_header Host $http_host"),
        (None, "same-origin", 403, "--http-token-file"),
    ],
)
def test_behind_a_proxy_that_replaces_the_host_the_browser_must_vouch_for_the_origin(
    folder: Path, tokens: dict[str, Role] | None, site: str | None, expected: int, reason: str
) -> None:
    headers = {**CONTROL, "origin": "https://fed.example", "authorization": f"Bearer {OPERATOR}"}
    headers |= {"sec-fetch-site": site} if site else {}
    (answer,) = ask(folder, ("POST", "/api/runs/r/pause", {"headers": headers}), tokens=tokens)
    assert (answer.status_code, reason in answer.json()["error"]) == (expected, True)


def test_below_a_path_the_cookie_is_for_that_path_and_counts_beside_others(folder: Path) -> None:
    login = {"headers": {**CONTROL, "origin": "https://localhost:8080"}, "content": VIEWER}
    right, wrong = ask(
        folder, *(("POST", f"/api/session?path={path}", login) for path in ("/fed/", "/;Domain=a")), tokens=TOKENS
    )
    assert {"Path=/fed/", "Secure"} <= set(right.headers["set-cookie"].split("; "))
    assert wrong.status_code == 400
    gate = AccessControl(Starlette(), TOKENS, frozenset())
    cookie = gate.logins.begin(VIEWER)
    assert gate.identify(Headers({"cookie": f"a=b; {COOKIE}={cookie}; {COOKIE}=0123"})).role == Role.VIEWER
    assert gate.identify(Headers({"cookie": f"other-{COOKIE}={cookie}; {COOKIE}={cookie}0"})) is None


def test_behind_a_proxy_without_https_the_cookie_is_not_secure(folder: Path) -> None:
    login = {"headers": {**CONTROL, "origin": "http://localhost"}, "content": VIEWER}
    (answer,) = ask(folder, ("POST", "https://localhost/api/session", login), tokens=TOKENS)
    assert "Secure" not in answer.headers["set-cookie"]


def test_a_request_with_the_key_of_an_earlier_one_changes_nothing(folder: Path) -> None:
    def submit(key: str, preset: str = "tiny") -> tuple[str, str, dict[str, Any]]:
        return "POST", "/api/runs", {"headers": {**CONTROL, "idempotency-key": key}, "json": {"preset": preset}}

    *answers, runs = ask(folder, submit("a", "wrong"), submit("a"), submit("a"), submit("b"), ("GET", "/api/runs", {}))
    assert [answer.status_code for answer in answers] == [400, 200, 200, 200]
    assert answers[1].json() == answers[2].json() != answers[3].json()
    assert len(runs.json()["runs"]) == 3


def test_a_run_that_has_taken_the_name_of_a_deleted_one_is_not_deleted_in_its_place(folder: Path) -> None:
    assert status(folder, "POST", "/api/runs/r/delete?started=1.5", headers=CONTROL) == 409
    assert (folder / "r").exists()


def test_the_runs_of_several_seeds_are_all_queued_or_none(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def submit(seeds: str) -> tuple[int, list[str]]:
        request = "POST", f"/api/runs?run_id=a&seeds={seeds}", {"headers": CONTROL, "json": {"preset": "tiny"}}
        answer, listed = ask(folder, request, ("GET", "/api/runs", {}))
        return answer.status_code, [run["run_id"] for run in listed.json()["runs"]]

    def fill_the_disk(log: EventLog, data: bytes, **options: bool) -> None:
        if b"a-seed1" in data:
            raise StorageError("the disk is full")
        append(log, data, **options)

    assert submit("0,x") == (400, ["r"])
    with monkeypatch.context() as patch:
        append = EventLog._append
        patch.setattr(EventLog, "_append", fill_the_disk)
        assert submit("0,1") == (507, ["r"])
    assert submit("0,1") == (200, ["a-seed1", "a-seed0", "r"])
    assert submit("2,1") == (400, ["a-seed1", "a-seed0", "r"])


def test_a_dialog_is_refused_for_the_reason_of_its_action(folder: Path) -> None:
    paths = ("runs/r/stop", "runs/nobody/delete", "workers/nobody/drain", "workers/nobody/remove", "runs/r/explode")
    answers = ask(folder, *(("GET", f"/api/{path}/effect", {}) for path in paths))
    assert [answer.status_code for answer in answers] == [409, 404, 404, 400, 404]
    assert answers[0].json()["error"] == "run 'r' has already completed"


@pytest.mark.parametrize("pasted", [f"viewer {VIEWER}\n", f"state/1/page.token:viewer {VIEWER} # the hall"])
def test_the_whole_line_of_a_token_logs_in(folder: Path, pasted: str) -> None:
    assert status(folder, "POST", "/api/session", TOKENS, headers=CONTROL, content=pasted) == 200


def test_no_address_of_the_page_begins_at_the_root() -> None:
    assert [file.name for file in OWN_FILES if re.search(r"""["'`(]/(api|static|metrics)\b""", file.read_text())] == []


def test_a_new_board_is_invited_by_operators_only(folder: Path) -> None:
    path = "/api/workers/board-1/invite"
    assert status(folder, "POST", path) == 403
    assert status(folder, "POST", path, TOKENS, headers={**CONTROL, "authorization": f"Bearer {VIEWER}"}) == 403
    invited, wrong = ask(
        folder, ("POST", path, {"headers": CONTROL}), ("POST", "/api/workers/-/invite", {"headers": CONTROL})
    )
    assert invited.json()["steps"][0]["command"] == "neurofed worker join 127.0.0.1:9050 --name board-1"
    assert wrong.status_code == 400


def test_a_run_is_submitted_with_the_defaults_of_the_command(folder: Path) -> None:
    body = {"preset": "tiny", "rounds": 3, "workers": 2}
    done, listed = ask(folder, ("POST", "/api/runs", {"headers": CONTROL, "json": body}), ("GET", "/api/runs", {}))
    assert done.status_code == 200, done.text
    (new, _) = listed.json()["runs"]
    assert (new["run_id"], new["state"], new["rounds"]) == (done.json()["run_id"], "waiting", 3)
    assert new["workload"] == "video-classification"


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("{", 400),
        ("[]", 400),
        ('{"nonsense": 1}', 400),
        ('{"workers": 0}', 400),
        ('{"workload": "nobody"}', 400),
        (f'{{"preset": "{"x" * 20_000}"}}', 413),
    ],
)
def test_a_run_with_a_wrong_specification_is_refused(folder: Path, body: str, expected: int) -> None:
    assert status(folder, "POST", "/api/runs", headers=CONTROL, content=body) == expected


def test_starting_a_run_takes_an_operator(folder: Path) -> None:
    viewer = {**CONTROL, "authorization": f"Bearer {VIEWER}"}
    for path in ("/api/runs", "/api/estimate", "/api/announcements"):
        assert status(folder, "POST", path, content="{}") == 403
        assert status(folder, "POST", path, TOKENS, headers=viewer, content="{}") == 403


def test_the_workloads_to_choose_from(folder: Path) -> None:
    (found,) = ask(folder, ("GET", "/api/workloads", {}))
    presets = {one["name"]: one["presets"] for one in found.json()["workloads"]}
    small, pretrained = (presets["image-classification"][name] for name in ("small", "pretrained"))
    assert small.items() >= {"rounds": 20, "takes_data": True, "data_kinds": ["images"]}.items()
    assert pretrained["data_kinds"] == ["images"]
    assert [(name, preset) for name in presets for preset, one in presets[name].items() if not one["description"]] == []


def test_a_run_that_has_ended_is_resumed(folder: Path) -> None:
    done, runs = ask(folder, ("POST", "/api/runs/r/resume", {"headers": CONTROL}), ("GET", "/api/runs", {}))
    assert done.status_code == 200
    assert runs.json()["runs"][0]["state"] == "waiting"


@pytest.mark.parametrize(
    "path", ["/api/runs", "/api/runs/r/snapshot", "/api/runs/r/events", "/metrics", "/api/workers"]
)
def test_nothing_is_shown_without_a_token_where_there_are_tokens(folder: Path, path: str) -> None:
    assert status(folder, "GET", path, TOKENS) == 401
    assert status(folder, "GET", path, TOKENS, headers={"authorization": "Bearer wrong"}) == 401
    assert status(folder, "GET", path, TOKENS, headers={"cookie": b"neurofed=\xe9"}) == 401
    assert status(folder, "GET", path, TOKENS, headers={"authorization": f"Bearer {VIEWER}"}) == 200


def test_a_viewer_looks_and_an_operator_acts(folder: Path) -> None:
    for token, expected in ((VIEWER, 403), (OPERATOR, 409), ("", 401)):
        headers = {**CONTROL, "authorization": f"Bearer {token}"}
        assert status(folder, "POST", "/api/runs/r/pause", TOKENS, headers=headers) == expected


def test_a_browser_gets_a_cookie_for_a_token(folder: Path) -> None:
    before, wrong, right, after, act = ask(
        folder,
        ("GET", "/api/session", {}),
        ("POST", "/api/session", {"headers": CONTROL, "content": "wrong"}),
        ("POST", "/api/session", {"headers": CONTROL, "content": VIEWER}),
        ("GET", "/api/session", {}),
        ("POST", "/api/runs/r/stop", {"headers": CONTROL}),
        tokens=TOKENS,
    )
    assert [r.status_code for r in (before, wrong, right, after, act)] == [401, 401, 200, 200, 403]
    assert after.json()["role"] == "viewer"
    cookie = right.headers["set-cookie"].lower()
    assert "httponly" in cookie
    assert "samesite=strict" in cookie
    assert VIEWER not in cookie
    assert status(folder, "POST", "/api/session", TOKENS, headers=CONTROL, content="x" * 5000) == 413


def _token_file(folder: Path, text: str, mode: int = 0o600) -> Path:
    path = folder / "tokens"
    path.write_text(text)
    path.chmod(mode)
    return path


def test_a_file_of_tokens(tmp_path: Path) -> None:
    path = _token_file(tmp_path, f"# who\noperator {OPERATOR}\n\nviewer {VIEWER}\n")
    assert read_tokens(path) == TOKENS
    path.write_bytes(f"\ufeffoperator {OPERATOR} # me\r\nviewer {VIEWER}\t# the screen in the hall\r\n".encode())
    assert read_tokens(path) == TOKENS


@pytest.mark.parametrize(
    ("text", "mode"),
    [
        ("", 0o600),
        ("operator short", 0o600),
        (f"worker {OPERATOR}", 0o600),
        (OPERATOR, 0o600),
        (f"viewer {VIEWER}", 0o644),
    ],
)
def test_a_file_of_tokens_that_is_none(tmp_path: Path, text: str, mode: int) -> None:
    with pytest.raises(CredentialsError):
        read_tokens(_token_file(tmp_path, text, mode))


def test_off_the_loopback_interface_tokens_and_tls_are_needed(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="TLS"):
        WebServer("0.0.0.0:0", Security(), None)
    with pytest.raises(ConfigError, match="--http-token-file"):
        WebServer("0.0.0.0:0", Security(insecure=True), None)
    server = WebServer("0.0.0.0:0", Security(insecure=True), _token_file(tmp_path, f"viewer {VIEWER}"))
    asyncio.run(server.close())


def test_a_port_that_is_taken() -> None:
    server = WebServer("0", Security(), None)
    port = server.url.rstrip("/").rpartition(":")[2]
    with pytest.raises(AddressInUseError, match="--http"):
        WebServer(port, Security(), None)
    asyncio.run(server.close())


def test_files_of_the_page_are_those_of_the_package() -> None:
    assert os.access(STATIC / "index.html", os.R_OK)
