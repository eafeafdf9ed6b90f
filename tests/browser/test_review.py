"""The owner of one camera finds a wrong label on the board's page, corrects it, and gets the corrected answer."""

import contextlib
import re

import numpy as np
import pytest
from PIL import Image
from support.backbones import write_tiny_resnet
from support.browser import OPERATOR, board_row, guarded, open_board, wait_until
from support.processes import fork

import neurofed
from neurofed.client import AggregatorClient

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def write_frames(folder, colour, numbers):
    folder.mkdir(parents=True, exist_ok=True)
    for number in numbers:
        speckles = Image.fromarray(np.random.default_rng(number).integers(256, size=(24, 32, 3), dtype=np.uint8))
        Image.blend(Image.new("RGB", speckles.size, colour), speckles, 0.2).save(folder / f"{colour}-{number}.png")


def log_in(look, url, token, closing):
    page = look.at(url)
    closing.callback(page.context.close)
    page.get_by_label("Token").fill(token)
    page.keyboard.press("Enter")
    page.get_by_label("Token").wait_for(state="hidden")
    return page


def photograph(page, path):
    for width in (390, 1280):
        page.set_viewport_size({"width": width, "height": 900})
        wait_until(page, lambda: page.evaluate("document.documentElement.scrollWidth <= innerWidth"), "it to fit")
        page.screenshot(path=f"{path}-{width}.png")


def test_a_corrected_label_gives_the_corrected_answer(look, tmp_path, pictures):
    train = tmp_path / "gate/train"
    for folder, numbers in ((train, range(12)), (tmp_path / "gate/test", range(20, 22))):
        write_frames(folder / "closed", "blue", numbers)
        write_frames(folder / "open", "red", numbers)
    write_frames(train / "closed", "red", [30])  # a slip, which the model doubts
    write_frames(train / "closed", "white", range(3))  # a mistake, which it learns
    write_frames(tmp_path, "white", [40])
    write_frames(tmp_path, "lime", [40])
    with guarded(tmp_path) as url, contextlib.ExitStack() as closing:
        address = (tmp_path / "address").read_text().split()[0]
        options = ("--name", "gate", "--state-dir", "state", "--data", "gate=gate", "--serve", "0", "--page", "0")
        log = tmp_path / "board.log"
        worker = fork("worker", "join", address, *options, "--trust-aggregator", folder=tmp_path, output=log)
        closing.callback(worker.wait)
        closing.callback(worker.kill)
        fleet = log_in(look, url, OPERATOR, closing)
        link = open_board(fleet, "gate").get_by_role("link", name="Open the page of gate").get_attribute("href")
        page = log_in(look, link, (tmp_path / "state/page.token").read_text().split()[1], closing)
        look.complaints.clear()  # the requests before the logins
        settings = {"workload.backbone": str(write_tiny_resnet(tmp_path / "tiny.safetensors")), "workload.size": "32"}
        run = neurofed.run_spec("image-classification", preset="pretrained", workers=1, data="gate", settings=settings)
        run.rounds, run.new_examples = 10_000, 1000
        closing.enter_context(AggregatorClient(address)).submit(run, "gates")

        def ask(colour):
            port = re.search(r"http\S+/predict", log.read_text())[0]
            return page.request.post(port, data=(tmp_path / f"{colour}-40.png").read_bytes()).json()

        page.get_by_text("Run gates, round 1").wait_for()
        assert ask("white")["classes"][0]["class"] == "closed"
        page.get_by_label("Show", exact=True).select_option("closed")
        page.get_by_text("doubts most come first").wait_for()
        first = page.locator("#frames li").first
        assert first.get_attribute("data-name") == "train/closed/red-30.png"
        photograph(page, pictures / "review")
        first.locator(".pick").click()
        page.get_by_role("button", name="Delete", exact=True).click()
        page.get_by_role("button", name="Undo: 1 deleted").wait_for()
        for number in range(3):
            page.locator(f"[data-name$='white-{number}.png'] .pick").click()
        page.keyboard.press("2")
        page.get_by_text("4 changes are not in the model yet. The next training").wait_for()
        page.get_by_text("Run gates, round 2").wait_for()
        page.get_by_text("No changes are waiting").wait_for()
        assert ask("white")["classes"][0]["class"] == "open"

        accuracy = board_row(fleet, "gate").locator("[data-label=accuracy]")
        accuracy.get_by_text("of only 4").wait_for()
        assert all(ask("lime")["unknown"] for _ in range(8))
        fleet.locator("#attention").get_by_text("Many answers are unknown: gate").wait_for()
        accuracy.get_by_text("outdated").wait_for()
        photograph(fleet, pictures / "changed-scene")

        page.get_by_role("button", name="Rename class").click()
        page.get_by_label("Name", exact=True).fill("shut")
        page.keyboard.press("Enter")
        page.locator("[data-name^='train/shut/']").first.wait_for()
        assert page.get_by_role("button", name="Label as shut").locator("kbd").inner_text() == "1"
        page.get_by_role("button", name="Delete class").click()
        page.locator("#ask-yes").click()
        page.get_by_role("button", name="Undo: shut deleted").wait_for()
        assert {path.parent.name for path in train.glob("*/*")} == {"open"}
    # A preview can be on its way while its file moves
    look.complaints[:] = [text for text in look.complaints if not re.search("404.*api/example", text)]
