"""The page in a real browser, before a real run."""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.browser import (
    NASTY,
    OPERATOR,
    VIEWER,
    WORKERS,
    Look,
    board_row,
    finished_run,
    guarded,
    open_board,
    submit,
    wait_until,
)
from support.datasets import write_digits

from neurofed import units
from neurofed.client import AggregatorClient
from neurofed.errors import NeuroFedError
from neurofed.local_fleet import LocalData, LocalFleet

pytestmark = pytest.mark.e2e

TAGS = "headings => headings.map((heading) => heading.tagName)"
COMPLETED_WITHOUT_NAME = re.compile(r"^\d{8}-\d{6} completed")
FITS = """[document.documentElement, document.querySelector("#history .scroll")]
  .every((box) => box.scrollWidth <= box.clientWidth)"""
CONTRAST = """(names) => {
  const style = getComputedStyle(document.documentElement);
  const [a, b] = names.map((name) => {
    const hex = style.getPropertyValue(`--${name}`).trim();
    const [red, green, blue] = [1, 3, 5].map((at) => parseInt(hex.slice(at, at + 2), 16) / 255)
      .map((value) => (value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4));
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue + 0.05;
  });
  return Math.max(a, b) / Math.min(a, b);
}"""  # the contrast ratio of WCAG 2.2


def round_shown(page: Any) -> int:
    words = page.locator("#round-words").inner_text()
    return int(words.split()[1]) if words.startswith("Round") else 0


@pytest.fixture
def live_run(client: AggregatorClient) -> Iterator[None]:
    """Stops the run `live` also after a failure, so that it does not hold up the runs of other tests."""
    yield
    with contextlib.suppress(NeuroFedError):  # it has ended
        client.stop("live")


@pytest.mark.usefixtures("live_run")
def test_a_run_as_it_goes_on(look: Look, federation: LocalFleet, client: AggregatorClient, pictures: Path) -> None:
    page = look.at(federation.url)
    submit(client, "live")
    page.get_by_role("heading", name="live running").wait_for()
    wait_until(page, lambda: round_shown(page) >= 3, "rounds that go by without anybody touching the page")
    assert page.locator(".worker").count() == WORKERS
    page.locator("#health", has_text=f"All {WORKERS} workers are").wait_for()
    page.locator("#totals", has_text=re.compile(r"\d\s.?J")).wait_for()
    page.locator("#log", has_text="evaluated").wait_for()
    page.locator("#link.live").wait_for()
    page.locator("#step", has_text="The engines in time").wait_for()
    assert page.locator("#energy").is_hidden()
    page.get_by_text("The chips in detail").click()
    page.locator("#layers tbody tr").nth(1).wait_for()
    assert page.locator("#energy tr").count() == 5  # FP, BP, WG, update, DRAM
    sample = page.locator("#samples img").first
    wait_until(page, lambda: sample.evaluate("image => image.complete && image.naturalWidth > 0"), "a sample")
    for width in (390, 1280):
        page.set_viewport_size({"width": width, "height": 900})
        wait_until(page, lambda: page.evaluate(FITS), "a page and a table of runs that are seen whole")
        page.screenshot(path=pictures / f"live-{width}.png", full_page=True)

    page.get_by_role("button", name="Pause").click()
    page.get_by_role("heading", name="live paused").wait_for()
    rests = round_shown(page)
    page.get_by_role("button", name="Resume").click()
    page.get_by_role("heading", name="live running").wait_for()
    wait_until(page, lambda: round_shown(page) > rests + 1, "rounds after the pause")

    page.get_by_role("button", name="Stop", exact=True).click()
    page.get_by_role("dialog").get_by_role("button", name="Cancel").click()
    cancelled = round_shown(page)

    os.kill(federation.workers[1], signal.SIGKILL)
    board_row(page, "worker-1").locator(".pill.lost", has_text="lost").wait_for()
    page.locator("#health[data-tone=bad]", has_text=f"1 of {WORKERS} workers has a problem").wait_for()

    open_board(page, "worker-2")
    page.get_by_role("button", name="Drain worker-2").click()
    page.get_by_role("dialog").get_by_role("button", name="Drain").click()
    board_row(page, "worker-2").locator(".pill.left").wait_for()

    wait_until(page, lambda: round_shown(page) > cancelled + 1, "rounds after the cancelled stop")
    page.get_by_role("button", name="Stop", exact=True).click()
    page.get_by_role("dialog").get_by_role("button", name="Stop").click()
    page.get_by_role("heading", name="live stopped").wait_for()
    assert round_shown(page) == client.report("live")["final"]["rounds"]


def test_a_run_is_started_from_the_page(look: Look, federation: LocalFleet) -> None:
    page = look.at(federation.url)
    page.get_by_role("button", name="New run").click()
    page.get_by_label("Preset").select_option("tiny")
    page.get_by_role("spinbutton", name="Workers").fill("1")
    page.locator("#start-estimate").filter(has_text="energy").wait_for()
    page.get_by_role("spinbutton", name="Rounds").fill("1")
    page.get_by_role("button", name="Start", exact=True).click()
    page.get_by_role("heading", name=COMPLETED_WITHOUT_NAME).wait_for()


def test_a_new_run_uses_the_boards_data_if_the_workload_can(look: Look, tmp_path: Path, pictures: Path) -> None:
    write_digits(tmp_path / "parts/worker-0", classes=2)
    data, chips = LocalData("signs", tmp_path / "parts"), ("core20_28nm",) * 2
    with LocalFleet("127.0.0.1:0", tmp_path / "runs", tmp_path / "logs", chips, http="0", data=data) as fleet:
        page = look.at(fleet.url)
        board_row(page, "worker-0").get_by_text("signs").wait_for()
        for name in ("worker-0", "worker-1"):
            board_row(page, name).locator(".pill.idle").wait_for()
        page.get_by_role("button", name="New run").click()
        page.locator("#start-workload").select_option("tclsta")
        assert page.locator("#start-data").is_hidden()
        assert page.locator("#start-workers").input_value() == "2"
        page.locator("#start-workload").select_option("image-classification")
        assert page.locator("#start-preset option:checked").inner_text() == "pretrained (suggested)"
        assert "For photos" in page.locator("#start-description").inner_text()
        assert page.get_by_label("Backbone").input_value()
        page.get_by_label("Preset").select_option("traffic-signs")
        assert "traffic signs" in page.locator("#start-description").inner_text()
        assert page.get_by_label("Backbone").is_hidden()
        assert page.locator("#start-data").input_value() == "signs"
        assert page.locator("#start-workers").input_value() == "1"
        page.get_by_role("spinbutton", name="Rounds").fill("1")
        page.get_by_role("button", name="Start", exact=True).click()
        page.get_by_role("heading", name=COMPLETED_WITHOUT_NAME).wait_for()
        assert "vcu128" in page.locator("#run-what").text_content()
        start_standing_run(page, tmp_path / "parts/worker-0", pictures)
        page.context.close()


def start_standing_run(page: Any, folder: Path, pictures: Path) -> None:
    """A healthy standing run is neither paused nor far from its end. Then its only board loses its folder."""
    page.get_by_role("button", name="New run").click()
    page.get_by_label("Preset").select_option("tiny")
    assert page.get_by_label("Learn new classes").is_hidden()
    page.locator("#start-when").select_option("examples")
    page.get_by_role("spinbutton", name="Rounds each time").fill("2")
    page.get_by_label("Learn new classes").check()
    page.get_by_role("textbox", name="Name").fill("yard")
    page.screenshot(path=pictures / "new-standing-run.png")
    page.get_by_role("button", name="Start", exact=True).click()
    page.get_by_role("heading", name="yard standing").wait_for()
    assert page.locator("#round-words").inner_text().endswith("Round 2")
    assert page.locator("#round-bar").is_hidden()
    assert "Waits for 100 new examples" in page.locator("#run-waits").inner_text()
    assert page.locator("#attention").is_hidden()
    assert page.locator("#health-words").inner_text() == "All 2 workers are well"
    folder.rename(folder.with_name("unmounted"))
    page.locator("#attention").get_by_text("The data folder of run yard is gone or empty: worker-0").wait_for()
    page.locator("#attention").get_by_text("The data folder 'signs' is missing: worker-0").wait_for()
    page.screenshot(path=pictures / "lost-folder.png")


def test_a_board_is_added(look: Look, federation: LocalFleet, pictures: Path) -> None:
    page = look.at(federation.url)
    board_row(page, "worker-0").wait_for()
    page.get_by_role("button", name="Add a board").click()
    page.get_by_role("textbox", name="Name", exact=True).fill("attic")
    page.get_by_role("button", name="Make the invitation").click()
    page.get_by_text(f"neurofed worker join {federation.address} --name attic").wait_for()
    page.get_by_role("status").filter(has_text="Boards cannot reach this aggregator yet").wait_for()
    page.get_by_label("Folder with its data").fill("/srv/attic")
    page.locator("#invite-more summary").click()
    page.get_by_label("Port for predictions").fill("8070")
    page.get_by_label("It reads").select_option("video")
    page.get_by_role("button", name="Make the invitation").click()
    page.get_by_text("--name attic --data own=/srv/attic --serve 8070").wait_for()
    assert "pip install '.[video]'" in page.locator("#invite-steps").inner_text()
    page.screenshot(path=pictures / "invite.png")
    page.get_by_role("textbox", name="Name", exact=True).fill("worker-0")
    page.get_by_role("button", name="Make the invitation").click()
    page.get_by_role("alert").filter(has_text="is already connected").wait_for()
    look.complaints = [heard for heard in look.complaints if "409" not in heard]


def test_two_runs_side_by_side(look: Look, federation: LocalFleet, pictures: Path) -> None:
    page = look.at(f"{federation.url}#earlier")
    page.get_by_role("heading", name="earlier completed").wait_for()
    (line,) = page.locator("#runs tr", has_text="earlier").all()
    assert line.locator("td.n").all_inner_texts()[1] == "50.0 %"
    assert page.locator("#time-words").inner_text().startswith("took ")
    page.locator("#step .core:visible", has_text="50 %").wait_for()  # a run without a stored step has only the loads
    snapshot = page.evaluate("fetch('/api/runs/earlier/snapshot').then((answer) => answer.json())")
    figures, totals = snapshot["run"]["figures"], page.locator("#totals").inner_text().replace("\u00a0", " ")
    assert page.locator("#headline").inner_text().replace("\u00a0", " ") == snapshot["run"]["summary"]["headline"]
    assert units.energy(figures["energy_j"]) in totals
    assert units.data(figures["bytes_up"] + figures["bytes_down"]) in totals
    page.get_by_label("Compare earlier").check()
    assert page.get_by_role("button", name="Compare", exact=True).is_disabled()
    page.get_by_label("Compare hostile").check()
    page.get_by_role("button", name="Compare", exact=True).click()
    page.get_by_role("heading", name="earlier and hostile").wait_for()
    row = page.locator("#compare-rows tr", has_text="accuracy (measured)")
    assert row.locator("td").all_inner_texts() == ["50.0 %", "40.0 %"]
    page.locator("#history").screenshot(path=pictures / "compared.png")


def test_runs_with_different_kinds_of_scores_show_both(look: Look, federation: LocalFleet) -> None:
    page = look.at(f"{federation.url}#earlier")
    for name in ("earlier", "scans"):
        page.get_by_label(f"Compare {name}").check()
    page.get_by_role("button", name="Compare", exact=True).click()
    page.get_by_role("heading", name="PSNR in dB by round").wait_for()
    assert page.locator("#compare-curves .legend b").all_inner_texts() == ["50.0 %", "19.37 dB"]


def test_data_of_the_workers_own(look: Look, federation: LocalFleet) -> None:
    page = look.at(f"{federation.url}#own")
    page.get_by_role("heading", name="own standing").wait_for()
    assert page.locator("#run-waits").inner_text() == "Waits for 50 new examples."
    assert "Current model: round 1 since" in page.locator("#round-words").inner_text()
    expected = {"examples": "102", "held out": "12", "accuracy": "75.0 %", "weight": "75.0 %", "drift": "−25.0 points"}
    page.get_by_role("button", name="Show 3 former workers").click()
    opened = open_board(page, "b")
    figures = {name: opened.locator(f"[data-label='{name}'] dd").text_content() for name in expected}
    assert {name: value.replace("\u00a0", " ") for name, value in figures.items()} == expected
    assert open_board(page, "a").locator("[data-label=drift]").count() == 0
    assert "did not have the data set camera" in board_row(page, "c").inner_text()
    assert "workers’ held-out examples" in page.locator("#chart-quality").text_content()


def test_hostile_words_are_words(look: Look, federation: LocalFleet) -> None:
    page = look.at(f"{federation.url}#hostile")
    page.get_by_role("heading", name="hostile completed").wait_for()
    page.get_by_text("The chips in detail").click()
    page.get_by_role("button", name="Show 1 former worker").click()
    for panel in ("#workers", "#samples", "#log", "#layers", "#dram", "#energy"):
        wait_until(page, lambda p=panel: NASTY in page.locator(p).inner_text(), f"words in {panel}")  # type: ignore[misc]
    assert page.evaluate("window.hacked") is None
    assert page.locator("main script, main img[src=x]").count() == 0


def test_the_keyboard_is_enough(look: Look, federation: LocalFleet) -> None:
    page = look.at(f"{federation.url}#earlier")
    page.get_by_role("heading", name="earlier completed").wait_for()
    reached = set()
    for _ in range(40):
        page.keyboard.press("Tab")
        reached.add(
            page.evaluate("document.activeElement.id || document.activeElement.getAttribute('aria-label') || ''")
        )
    assert {"pick", "theme", "log", "Compare earlier"} <= reached
    assert page.locator("#log").get_attribute("role") == "log"
    for image in page.locator("img, svg[role=img]").all():
        assert image.get_attribute("alt") is not None or image.get_attribute("aria-label")


def test_dark_and_light_are_kept(look: Look, federation: LocalFleet) -> None:
    page = look.at(f"{federation.url}#earlier")
    page.get_by_role("heading", name="earlier completed").wait_for()
    light = page.evaluate("getComputedStyle(document.body).backgroundColor")
    page.get_by_role("button", name="Switch between dark and light").click()
    dark = page.evaluate("getComputedStyle(document.body).backgroundColor")
    assert light != dark
    page.reload()
    assert page.evaluate("getComputedStyle(document.body).backgroundColor") == dark


def test_an_aggregator_that_is_gone_is_missed_and_found_again(look: Look, tmp_path: Path) -> None:
    with LocalFleet("127.0.0.1:0", tmp_path / "runs", tmp_path / "logs", (), http="0") as fleet:
        page, port = look.at(fleet.url), fleet.url.rstrip("/").rpartition(":")[2]
        page.get_by_role("heading", name="No run yet").wait_for()
        with AggregatorClient(fleet.address) as client:
            submit(client, "watched")
        page.get_by_role("heading", name="watched waiting").wait_for()
        page.locator("#link.live").wait_for()
        (submitted := page.locator("#log li", has_text="run submitted")).wait_for()
    page.locator("#link.lost").wait_for()
    assert page.locator("#link").inner_text() == "reconnecting"
    assert page.get_by_role("heading", name="watched").is_visible()  # what was known is still to be seen
    with LocalFleet("127.0.0.1:0", tmp_path / "runs", tmp_path / "logs", (), http=port):
        page.locator("#link:not(.lost)").wait_for()
        assert submitted.count() == 1  # and comes no second time
    page.close()
    look.complaints.clear()  # the browser tells of each request that nobody answered


def test_a_run_that_is_none(look: Look, federation: LocalFleet) -> None:
    page = look.at(f"{federation.url}#no-such-run")
    page.locator("#toast", has_text="This aggregator has no run no-such-run.").wait_for(state="attached")
    page.locator("#run-name").filter(has_text=re.compile(".")).wait_for()  # and the newest is shown


def test_a_token_opens_the_page_and_a_viewers_no_door_more(look: Look, tmp_path: Path) -> None:
    finished_run(tmp_path / "runs", "past", (0.2, 0.5))
    with guarded(tmp_path) as url:
        page = look.at(url)
        page.get_by_label("Token").fill("not-a-token-of-anybody")
        page.get_by_role("button", name="Log in").click()
        page.get_by_role("alert").filter(has_text="the token is not valid").wait_for()
        assert not page.locator("#run, #history").locator("visible=true").count()
        page.get_by_label("Token").fill(VIEWER)
        page.keyboard.press("Enter")
        page.get_by_role("heading", name="past completed").wait_for()
        buttons = page.locator("#controls button, #boards button:not(.opener, #boards-former)")
        assert not buttons.locator("visible=true").count()
        refused = page.evaluate(
            "fetch('/api/runs/past/resume', {method: 'POST', headers: {'X-NeuroFed': '1'}}).then((r) => r.status)"
        )
        assert refused == 403
        boss = look.at(url)
        boss.get_by_label("Token").fill(OPERATOR)
        boss.keyboard.press("Enter")
        boss.get_by_role("heading", name="past completed").wait_for()
        page.close()
        boss.close()
    look.complaints = [heard for heard in look.complaints if "401" not in heard and "403" not in heard]


def test_controls_and_pictures_have_names_and_words_have_contrast(look: Look, federation: LocalFleet) -> None:
    for scheme in ("light", "dark"):
        page = look.at(f"{federation.url}#hostile", scheme=scheme)
        page.get_by_role("heading", name="hostile completed").wait_for()
        page.locator("#samples img").wait_for()
        page.get_by_text("The chips in detail").click()
        page.locator("#energy tr").first.wait_for()
        nodes = page.context.new_cdp_session(page).send("Accessibility.getFullAXTree")["nodes"]
        named = [(node["role"]["value"], node["name"]["value"]) for node in nodes if "name" in node and "role" in node]
        wanted = ("button", "checkbox", "combobox", "img", "link", "log", "progressbar")
        assert {role for role, _ in named} >= {
            "button",
            "checkbox",
            "combobox",
            "progressbar",
            "log",
            "status",
            "table",
        }
        assert not [role for role, name in named if role in wanted and not name]
        assert page.locator("table:visible:not(:has(th[scope]))").count() == 0
        levels = [int(tag[1]) for tag in page.locator("h1:visible, h2:visible, h3:visible").evaluate_all(TAGS)]
        assert levels[0] == 1
        assert max(b - a for a, b in itertools.pairwise(levels)) <= 1
        page.keyboard.press("Tab")
        page.keyboard.press("Tab")
        assert page.evaluate("getComputedStyle(document.activeElement).outlineStyle") == "solid"
        for ink in ("ink", "soft", "good", "warn", "bad", "accent"):
            for ground in ("card", "page"):
                assert page.evaluate(CONTRAST, [ink, ground]) >= 4.5, (scheme, ink, ground)  # WCAG 2.2, 1.4.3
        page.close()
