"""The page shows the model and the answers of each board, and an operator changes the model there."""

from __future__ import annotations

import contextlib
import re
from pathlib import Path

import pytest
import support.pictures
from support.browser import OPERATOR, VIEWER, Look, board_row, guarded, log_in, open_board, wait_until
from support.processes import fork

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def check_answers(page, folder: Path) -> None:
    gate, (url,) = open_board(page, "gate"), set(re.findall(r"http\S+/predict", (folder / "board.log").read_text()))
    assert gate.locator("[data-label='last answer'] dd").inner_text() == "none yet"
    answer = page.request.post(url, data=next((folder / "photos/red").iterdir()).read_bytes()).json()
    gate.locator(".activity", has_text=answer["classes"][0]["class"]).wait_for()
    assert gate.locator("[data-label=unknown]").count() == 0, "this model knows no unknown"
    assert gate.locator("[data-label=failed] dd").inner_text().startswith("0 %")
    assert gate.locator("[data-label='frames to label'] dd").inner_text() == "0"
    link = gate.get_by_role("link", name="Open the page of gate").get_attribute("href")
    assert page.request.get(f"{link}/api/board").status == 401, "the link leads to the board's page, without its token"


def pin_during_short_rounds(page, url: str) -> None:
    """The page's model is several rounds old when the user presses the button."""
    quick = {"preset": "tiny", "data": "camera", "rounds": 5000, "local_steps": 1}
    assert page.request.post(f"{url}api/runs?run_id=quick", data=quick, headers={"X-NeuroFed": "1"}).ok
    page.locator("#runs tr", has_text="quick").filter(has_text=re.compile(r"[1-9]\d* / 5000")).wait_for()
    assert page.request.post(f"{url}api/runs/quick/use", headers={"X-NeuroFed": "1"}).ok
    page.locator("#in-use strong", has_text="quick@").wait_for()
    page.evaluate("Object.defineProperty(document, 'hidden', { value: true, configurable: true })")  # it stops looking
    shown = int(page.locator("#in-use strong").inner_text().partition("@")[2])
    wait_until(page, lambda: page.request.get(f"{url}api/runs").json()["runs"][0]["round"] > shown + 4, "later rounds")
    page.get_by_role("button", name="Pin the model for camera", exact=True).click()
    page.locator("#in-use li", has_text="quick@").filter(has_text="pinned").wait_for()
    assert page.request.post(f"{url}api/runs/quick/stop", headers={"X-NeuroFed": "1"}).ok


def test_a_model_is_pinned_and_released_on_the_page(look: Look, tmp_path: Path, pictures: Path) -> None:
    support.pictures.pictures(tmp_path / "photos", "blue red", 10)
    with guarded(tmp_path) as url, contextlib.ExitStack() as closing:
        address = (tmp_path / "address").read_text().splitlines()[0]
        options = ("--name", "gate", "--state-dir", "state", "--data", "camera=photos", "--serve", "0")
        options += ("--page", "0", "--data-tells", "counts")
        board = fork("worker", "join", address, *options, folder=tmp_path, output=tmp_path / "board.log")
        closing.callback(board.wait)
        closing.callback(board.kill)
        page, viewer = look.at(url), look.at(url)
        for each, token in ((page, OPERATOR), (viewer, VIEWER)):
            closing.callback(each.context.close)
            each.get_by_label("Token").fill(token)
            each.keyboard.press("Enter")
        cell, line = open_board(page, "gate").locator("[data-label=model]"), page.locator("#in-use li")
        cell.filter(has_text="none yet").wait_for()
        board_row(viewer, "gate").wait_for()
        look.complaints.clear()  # the requests before the login

        page.get_by_role("button", name="New run").first.click()
        page.get_by_label("Preset").select_option("pretrained")
        announced = page.locator("#start-announcements", has_text="--trust-aggregator")
        announced.wait_for()
        page.screenshot(path=pictures / "announcements.png")
        page.get_by_label("Preset").select_option("tiny")
        announced.wait_for(state="hidden")
        assert page.locator("#start-workload").input_value() == "image-classification"
        assert page.locator("#start-data").input_value() == "camera"
        page.locator("#start-name").fill(run := "colours")
        page.get_by_role("button", name="Start", exact=True).click()
        line.filter(has_text=f"Deployed model for camera: {run}@2").wait_for()

        page.get_by_role("button", name="Choose the model for camera").click()
        page.locator("#choose-round").select_option("1")
        page.screenshot(path=pictures / "choose-model.png")
        page.get_by_role("button", name="Use", exact=True).click()
        cell.filter(has_text=f"{run}@1").wait_for()
        check_answers(viewer, tmp_path)
        page.get_by_role("button", name="Score the model").click()
        page.locator("#sites tr", has_text="gate").filter(has_text=re.compile(r"(accuracy|agreement) \d")).wait_for()
        page.locator("#sites-panel").screenshot(path=pictures / "sites.png")
        assert viewer.locator("#sites-panel").is_hidden()
        for width in (1280, 390):
            page.set_viewport_size({"width": width, "height": 900})
            wait_until(page, lambda: page.evaluate("document.documentElement.scrollWidth <= innerWidth"), "it to fit")
            page.locator("#boards").screenshot(path=pictures / f"models-{width}.png")
        viewer.locator("#in-use").filter(has_text=f"without the pin: {run}@2").wait_for()
        assert viewer.locator("#in-use button").count() == 0
        assert viewer.request.post(f"{url.rstrip('/')}/api/models/unpin", headers={"X-NeuroFed": "1"}).status == 403

        page.get_by_role("button", name="Unpin the model for camera").click()
        page.get_by_role("button", name="Pin the model for camera", exact=True).click()
        line.filter(has_text=f"camera: {run}@2").filter(has_text="pinned").wait_for()
        pin_during_short_rounds(page, url)

    (tmp_path / "address").unlink()
    with guarded(tmp_path) as url:  # the board stays off
        page = log_in(look.at(url), OPERATOR)
        page.locator("#in-use", has_text="Deployed model for camera").wait_for()
        page.context.close()
    look.complaints[:] = [text for text in look.complaints if "401" not in text]
