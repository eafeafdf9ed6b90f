"""The page in a real browser, below a path of a real nginx."""

from __future__ import annotations

import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.browser import OPERATOR, Look, finished_run, guarded, wait_until
from support.common import need_program
from support.testbed.processes import free_port

pytestmark = pytest.mark.e2e

CONFIG = """
daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
http {{
  log_format short '$request_method $uri $status'; access_log access.log short;
  client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
  server {{
    listen 127.0.0.1:{port};
    location /default/ {{ proxy_pass {url}; }}
    location /fed/ {{ proxy_pass {url}; proxy_set_header Host $http_host; }}
    location = /other {{ default_type text/html; return 200 "another page"; }}
  }}
}}
"""
NAMED_HOST = "fed.test"
"""For the browser of these tests, this is 127.0.0.1, but not the loopback interface: it sends no `Sec-Fetch-Site`."""


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("proxy")


@pytest.fixture(scope="module")
def port(browser: Any, folder: Path) -> Iterator[int]:
    """nginx, before an aggregator with tokens and a run of the past."""
    need_program("nginx")
    port = free_port()
    finished_run(folder / "runs", "past", (0.1, 0.4), hostile=True)
    with guarded(folder) as url:
        (folder / "nginx.conf").write_text(CONFIG.format(port=port, url=url))
        with subprocess.Popen(["nginx", "-p", folder, "-c", "nginx.conf", "-e", "stderr"]) as nginx:
            try:
                while not _is_open(port):
                    assert nginx.poll() is None
                    time.sleep(0.05)
                yield port
            finally:
                nginx.kill()


def _is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _log_in(look: Look, url: str) -> Any:
    page = look.at(url)
    page.get_by_label("Token").fill(OPERATOR)
    page.keyboard.press("Enter")
    return page


@pytest.mark.parametrize(("host", "path"), [("127.0.0.1", "/default/"), (NAMED_HOST, "/fed/")])
def test_login_stream_images_and_buttons_work(look: Look, folder: Path, port: int, host: str, path: str) -> None:
    page = _log_in(look, url := f"http://{host}:{port}{path}")
    page.get_by_role("heading", name="past completed").wait_for()
    assert page.locator("#samples img").first.evaluate("image => image.decode().then(() => image.naturalWidth)") == 2
    assert page.locator("#report-link").evaluate("link => link.href") == f"{url}api/runs/past/report"
    page.get_by_role("button", name="Add a board").click()
    page.get_by_role("button", name="Make the invitation").click()
    page.get_by_text("neurofed worker join").wait_for()
    assert [cookie["path"] for cookie in page.context.cookies()] == [path]

    other = page.context.new_page()  # of another origin, in the browser that is logged in
    other.goto(f"http://localhost:{port}/other")
    post = "([url, options]) => fetch(url, {method: 'POST', credentials: 'include', ...options}).catch(() => {})"
    for options in ({"headers": {"X-NeuroFed": "1"}}, {"mode": "no-cors"}):
        other.evaluate(post, [f"{url}api/runs/past/resume", options])
    log, route = folder / "access.log", f"{path}api/runs/past/resume"
    wait_until(page, lambda: log.read_text().count(route) >= 2, "both requests in nginx's log")
    asked = [line for line in log.read_text().splitlines() if route in line]
    assert [line.split()[::2] for line in asked] == [["OPTIONS", "403"], ["POST", "403"]]
    page.context.close()
    look.complaints = [heard for heard in look.complaints if "401" not in heard and "Opener-Policy" not in heard]


def test_plain_http_without_the_host_names_the_remedy(look: Look, port: int) -> None:
    page = _log_in(look, f"http://{NAMED_HOST}:{port}/default/")
    page.get_by_role("alert").filter(has_text="proxy_set_header Host $http_host;").wait_for()
    page.context.close()
    look.complaints = [heard for heard in look.complaints if not any(map(heard.count, ("401", "403", "Opener-Policy")))]
