"""The dashboard and the labelling page do what they say. One aggregator and one board serve all tests."""

from __future__ import annotations

import contextlib
import json
import re
import signal
import time
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
import support.pictures
from PIL import Image
from support.backbones import write_tiny_resnet
from support.browser import (
    OPERATOR,
    VIEWER,
    await_heading,
    board_row,
    button,
    guarded,
    log_in,
    open_board,
    start_guarded,
    wait_until,
    write_roster,
    written_run,
)
from support.common import need
from support.http_camera import HttpCamera
from support.lines import HOST, free_ports
from support.monitor import a_spec
from support.processes import fork, run
from support.web import COMPLETED

import neurofed
from neurofed.client import AggregatorClient
from neurofed.events.summary import is_over, run_state_name
from neurofed.security.options import Security
from neurofed.security.pki import Pki
from neurofed.security.tokens import JoinToken
from neurofed.v1 import monitor_pb2 as m
from workloads.data.camera.unlabelled import mark_unlabelled

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

ABSENT = 9
"""A run that asks for so many workers waits."""
PHONE = 390


@pytest.fixture(scope="module")
def site(browser, tmp_path_factory):
    """The board `gate` has a camera, and the continual run `gates` has trained on its frames. `pi-N` are lost."""
    need("av", "video")
    folder, port = tmp_path_factory.mktemp("site"), free_ports()
    Pki.create(folder / "pki", [HOST], ["gate"])
    write_roster(folder / "runs", 6)
    past = [m.WorkerJoined(name=name) for name in ("pi-3", "pi-4")]
    written_run(folder / "runs", "past", [m.RunSubmitted(run_id="past", spec=a_spec(2, 1)), *past, COMPLETED])
    for name in ("gate", "other"):
        support.pictures.pictures(folder / name / "train", "blue red", 12)
        support.pictures.pictures(folder / name / "test", "blue red", 3, seed=1)
    mark_unlabelled(folder / "gate/unlabelled")
    address, more = f"127.0.0.1:{port}", ("--tls-dir=pki/server", f"--public-address={HOST}:{port}")
    with contextlib.ExitStack() as stack:
        server, url = stack.enter_context(start_guarded(folder, *more, listen=address))
        camera = stack.enter_context(HttpCamera()).format_address("snapshot.jpg")
        (folder / "gate.log").touch()
        options = ("--tls-dir=pki/worker-gate", "--state-dir=state", "--data=gate=gate", "--data=other=other")
        options += ("--camera", camera, "--serve=0", "--page=0", "--trust-aggregator")
        worker = fork("worker", "join", address, *options, folder=folder, output=folder / "gate.log")
        stack.callback(worker.wait)
        stack.callback(worker.kill)
        client = stack.enter_context(AggregatorClient(address, Security(folder / "pki/operator")))
        backbone = str(write_tiny_resnet(folder / "tiny.safetensors"))
        settings = {"workload.backbone": backbone, "workload.size": "32"}
        gates = neurofed.run_spec(
            "image-classification", preset="pretrained", workers=1, data="gate", settings=settings
        )
        gates.rounds, gates.new_examples = 10_000, 1000
        while "joined the aggregator" not in (log := (folder / "gate.log").read_text()):
            assert worker.poll() is None, log
            time.sleep(0.05)
        client.submit(gates, "gates")
        assert any(event.HasField("run_paused") for event in client.watch("gates"))
        yield SimpleNamespace(
            folder=folder, url=url, address=address, client=client, server=server, worker=worker, backbone=backbone
        )


@pytest.fixture(autouse=True)
def _tidy_up(site, look):
    """A waiting run would hold up the queue. Refusals and lost connections are what these tests provoke."""
    yield
    for process in (site.server, site.worker):
        process.send_signal(signal.SIGCONT)
    for entry in site.client.runs():
        if entry.run_id != "gates" and not is_over(entry.state):
            site.client.stop(entry.run_id)
            list(site.client.watch(entry.run_id))  # until it has ended
    look.complaints[:] = [text for text in look.complaints if "Failed to load resource" not in text]


def open_dashboard(look, site, fragment="", **screen):
    page = log_in(look.at(f"{site.url}#{fragment}", **screen), OPERATOR)
    page.locator("#run").wait_for()
    return page


def open_labelling(look, site, **screen):
    (url,) = re.findall(r"page is at (\S+),", (site.folder / "gate.log").read_text())
    page = log_in(look.at(url, **screen), (site.folder / "state/page.token").read_text().split()[1])
    page.locator("#board").wait_for()
    return page


def queue(site, name, **options):
    options = {"workload": "image-classification", "preset": "tiny", "workers": ABSENT, **options}
    site.client.submit(neurofed.run_spec(**options), name)


def list_states(site):
    return {entry.run_id: run_state_name(entry.state) for entry in site.client.runs()}


def add_frames(page, site, prefix, count):
    """Frames that are older than the camera's own, so they are listed first."""
    names = [f"0{prefix}-{number:03}.jpg" for number in range(count)]
    for number, name in enumerate(names):
        Image.new("RGB", (8, 8), (number, len(prefix), 0)).save(site.folder / "gate/unlabelled" / name)
    tile(page, names[-1]).wait_for()
    return names


def tile(page, name):
    return page.locator(f"#frames [data-name='{name}']")


def list_files(site, folder, prefix):
    return sorted(path.name for path in (site.folder / "gate" / folder).glob(f"0{prefix}-*"))


class DoubleClicks:
    """Double-clicks buttons, and records the changes that a page sends."""

    def __init__(self, page):
        self.page, self.sent, self.wanted = page, [], []
        page.on("request", lambda one: "idempotency-key" in one.headers and self.sent.append(urlsplit(one.url).path))

    def press(self, target, path=None, *, until):
        """A late further click hits whatever the first one has put in its place."""
        self.wanted += [f"/api/{path}"] if path else []
        (button(self.page, target) if isinstance(target, str) else target).dblclick()
        wait_until(self.page, until, f"the effect of {target}")
        self.page.mouse.down(click_count=3)
        self.page.mouse.up(click_count=3)

    def confirm(self, target, path, *, until):
        self.press(target, until=self.page.locator("#ask").is_visible)
        self.press(self.page.locator("#ask-yes"), path, until=until)

    def shows(self, selector, words):
        return self.page.locator(selector, has_text=words).first.is_visible


def test_a_double_click_on_any_button_changes_one_thing_once(look, site):
    page = open_dashboard(look, site)
    clicks = DoubleClicks(page)
    clicks.press("New run", until=page.locator("#start").is_visible)
    page.get_by_label("Preset").select_option("tiny")
    page.get_by_role("spinbutton", name="Workers").fill(str(ABSENT))
    before = list_states(site)
    clicks.press("Start", "runs", until=clicks.shows(".heading h1", "waiting"))
    (name,) = list_states(site).keys() - before.keys()
    page.locator("#run-waits", has_text=f"Waits for {ABSENT} workers").wait_for()
    clicks.press("Pause", f"runs/{name}/pause", until=clicks.shows(".heading h1", "paus"))
    clicks.press("Resume", until=page.locator("#ask").is_visible)
    clicks.press(f"Wait for {ABSENT} workers", f"runs/{name}/resume", until=clicks.shows(".heading h1", "waiting"))
    clicks.confirm("Stop", f"runs/{name}/stop", until=clicks.shows(".heading h1", "stopped"))
    clicks.confirm("Delete", f"runs/{name}/delete", until=clicks.shows("#toast", "has been deleted"))

    pinned = page.locator("#in-use .pill")
    clicks.press("Pin the model for gate", "runs/gates/use", until=pinned.is_visible)
    clicks.press("Unpin the model for gate", "models/unpin", until=pinned.is_hidden)
    clicks.press("Choose the model for gate", until=lambda: page.locator("#choose-round option").count())
    clicks.press("Use", "runs/gates/use", until=page.locator("#choose").is_hidden)

    clicks.press("Add a board", until=page.locator("#invite").is_visible)
    page.locator("#invite-name").fill("attic")
    clicks.press("Make the invitation", "workers/attic/invite", until=clicks.shows("#invite-steps", "attic"))
    clicks.press("Upgrade installed boards", "workers/upgrade", until=clicks.shows("#invite-steps", "upgrade"))
    page.keyboard.press("Escape")
    for action, board in (("Withdraw", "attic"), ("Forget", "pi-1"), ("Remove", "pi-5")):
        row = open_board(page, board)
        clicks.confirm(f"{action} {board}", f"workers/{board}/{action.lower()}", until=row.is_hidden)
    button(page, "Close").click()
    open_board(page, "gate")
    page.route("**/drain", lambda route: route.fulfill(json={"words": "gate will leave"}))  # other tests need it
    clicks.confirm("Drain gate", "workers/gate/drain", until=clicks.shows("#toast", "will leave"))
    assert clicks.sent == clicks.wanted

    page = open_labelling(look, site)
    clicks, frames = DoubleClicks(page), add_frames(page, site, "double", 4)
    clicks.press("+ Add a class", until=page.locator("#new-class").is_visible)
    page.get_by_label("Name", exact=True).fill("green")
    clicks.press("Add", "classes", until=page.locator("#new-class").is_hidden)
    tile(page, frames[0]).locator(".pick").click()
    clicks.press("Label as green", "label", until=clicks.shows("#undo", "1 as green"))
    clicks.press("Discard", "discard", until=clicks.shows("#undo", "1 discarded"))
    clicks.press(page.locator("#undo"), "undo", until=clicks.shows("#undo", "1 as green"))
    assert list_files(site, "unlabelled", "double") == frames[1:]
    clicks.press("Accept guesses", "label", until=tile(page, frames[2]).is_hidden)
    clicks.press(tile(page, frames[1]).locator(".guess:enabled"), "label", until=tile(page, frames[1]).is_hidden)
    clicks.press("Keep this frame", "keep", until=clicks.shows("#frames .selected .badge", "kept"))
    assert len(list(site.folder.glob("gate/unlabelled/*-kept.*"))) == 1
    clicks.press("Crop", until=clicks.shows("#crop-warning", "likely to be Unknown"))
    clicks.press("Save", "crop", until=page.locator("#cropping").is_hidden)

    page.get_by_label("Show", exact=True).select_option("blue")
    page.locator("#frames [data-name^='train/blue/0-'] .pick").first.click()
    clicks.press("Delete", "delete", until=clicks.shows("#undo", "1 deleted"))
    clicks.press(page.locator("#undo"), "undo", until=lambda: not clicks.shows("#undo", "deleted")())
    page.get_by_label("Show", exact=True).select_option("green")
    page.locator("#frames [data-name*='green/']").wait_for()
    clicks.press("Rename class", until=page.locator("#new-class").is_visible)
    page.get_by_label("Name", exact=True).fill("lime")
    clicks.press("Rename", "rename-class", until=page.locator("#frames [data-name*='lime/']").is_visible)
    clicks.confirm("Delete class", "delete-class", until=clicks.shows("#undo", "lime deleted"))
    assert clicks.sent == clicks.wanted


def test_a_double_tap_labels_one_frame_and_a_phone_can_add_a_class(look, site):
    page = open_labelling(look, site, width=PHONE)
    frames = add_frames(page, site, "tap", 2)
    assert button(page, "+ Add a class").is_visible()
    tile(page, frames[0]).locator(".pick").click()
    tap_twice = """(target) => [0, 1].flatMap(() => [
      new PointerEvent("pointerdown", { pointerType: "touch", bubbles: true }),
      new MouseEvent("click", { detail: 1, bubbles: true }),
    ]).forEach((event) => target.dispatchEvent(event))"""
    button(page, "Label as red").evaluate(tap_twice)
    assert "saving" not in tile(page, frames[1]).get_attribute("class")
    tile(page, frames[0]).wait_for(state="hidden")
    assert list_files(site, "unlabelled", "tap") == frames[1:]


def test_a_suspended_server_loses_no_change_and_makes_none_twice(look, site):
    page = open_labelling(look, site)
    frames = add_frames(page, site, "suspended", 3)
    page.clock.install()
    tile(page, frames[0]).locator(".pick").click()
    key = button(page, "Label as red").locator("kbd").inner_text()
    site.worker.send_signal(signal.SIGSTOP)
    for _ in frames:
        page.keyboard.press(key)
    wait_until(page, lambda: page.clock.fast_forward(11_000) or page.locator("#lost").is_visible(), "a message")
    assert "The worker does not answer. 3 changes are not stored yet." in page.locator("#lost").inner_text()
    assert [tile(page, name).locator(".badge").inner_text() for name in frames] == ["saving…"] * 3
    site.worker.send_signal(signal.SIGCONT)
    tile(page, frames[-1]).wait_for(state="hidden")
    page.locator("#link.live").wait_for()
    assert list_files(site, "train/red", "suspended") == frames
    assert page.locator("#toast").is_hidden(), "no repeated label was refused"

    page = open_dashboard(look, site)
    page.clock.install()
    before = list_states(site)
    button(page, "New run").click()
    page.get_by_label("Preset").select_option("tiny")
    page.get_by_role("spinbutton", name="Workers").fill(str(ABSENT))
    held = []

    def store_and_suspend(route):
        held.append(route.fetch())
        site.server.send_signal(signal.SIGSTOP)

    page.route("**/api/runs?*", store_and_suspend, times=1)
    button(page, "Start").click()
    wait_until(page, lambda: held, "the run to be stored")
    wait_until(page, lambda: page.clock.fast_forward(61_000) or page.locator("#lost").is_visible(), "a message")
    page.locator("#start-error", has_text="The aggregator does not answer. This change may not be stored").wait_for()
    site.server.send_signal(signal.SIGCONT)
    button(page, "Start").click()
    page.locator("#toast", has_text=f"{held[0].json()['run_id']} is in the queue").wait_for()
    page.locator("#lost").wait_for(state="hidden")
    assert len(list_states(site)) == len(before) + 1


def test_stop_acts_on_the_run_that_it_names_and_the_page_stays_there(look, site):
    queue(site, "named")
    page = open_dashboard(look, site)
    await_heading(page, "named waiting")
    button(page, "Stop").click()
    queue(site, "newer")
    await_heading(page, "newer waiting")
    assert page.locator("#ask-title").inner_text() == "Stop named?"
    page.locator("#ask-yes").click()
    await_heading(page, "named stopped")
    assert list_states(site)["newer"] == "waiting"
    page.go_back()
    await_heading(page, "newer waiting")
    queue(site, "newest")
    await_heading(page, "newest waiting")
    button(page, "Pause").click()
    await_heading(page, "newest paused")
    assert page.url.endswith("#newest")


def test_undo_takes_back_a_discard_before_a_large_one(look, site):
    page = open_labelling(look, site)
    frames = add_frames(page, site, "many", 203)
    for name in frames[:2]:
        tile(page, name).locator(".pick").click()
    button(page, "Discard").click()
    button(page, "Undo: 2 discarded").wait_for()
    button(page, "Select all").click()
    for key in "xzz":
        page.keyboard.press(key)
    tile(page, frames[0]).wait_for()
    assert list_files(site, "unlabelled", "many") == frames
    for name in frames:
        (site.folder / "gate/unlabelled" / name).unlink()


def test_a_user_sees_the_role_and_logs_out_of_one_dashboard(look, site, tmp_path):
    page = log_in(look.at(site.url), VIEWER)
    page.locator("#role", has_text="viewer").wait_for()
    with guarded(tmp_path) as url:
        other = page.context.new_page()
        other.goto(url)
        log_in(other, OPERATOR).locator("#role", has_text="operator").wait_for()
        page.reload()
        page.locator("#pick", has_text="gates").wait_for()
        assert page.locator("#role").inner_text() == "viewer"
        button(page, "Log out").click()
        page.get_by_label("Token").wait_for()
        assert "gates" not in page.content() + page.title()
        other.reload()
        other.locator("#role", has_text="operator").wait_for()
        other.close()
    log_in(page, OPERATOR).locator("#role", has_text="operator").wait_for()
    page = open_labelling(look, site)
    button(page, "Log out").click()
    page.get_by_label("Token").wait_for()
    assert page.request.get(f"{page.url}api/board").status == 401


def test_new_run_runs_what_it_shows_and_a_comparison_has_round_0(look, site, pictures):
    page = open_dashboard(look, site)
    button(page, "New run").click()
    page.locator("#start-data").select_option("other")
    page.get_by_label("Backbone").fill(site.backbone)
    page.locator("#start-rounds[placeholder='0']").wait_for()
    page.locator("#start-more summary").click()
    page.locator("#start-settings").fill("size=32\nlr=0.5")
    page.locator("#start-name").fill("refit")
    button(page, "Start").click()
    page.locator("#start-error", has_text="workload.lr has no effect without training rounds").wait_for()
    page.locator("#start-settings").fill("size=32")
    button(page, "Start").click()
    await_heading(page, "refit completed")
    assert page.locator("#round-words").inner_text() == "No training rounds"

    button(page, "Run again with changes").click()
    page.locator("#start-rounds").fill("5")
    page.get_by_label("Seeds").fill("0, 1")
    page.locator("#start-name").fill("trained")
    button(page, "Start").click()
    names = ("refit", "trained-seed0", "trained-seed1")
    wait_until(page, lambda: [list_states(site).get(name) for name in names] == ["completed"] * 3, "three runs")
    reports = [site.client.report(name) for name in names]
    assert [(report["seed"], report["final"]["rounds"]) for report in reports] == [(0, 0), (0, 5), (1, 5)]

    for name in names:
        page.get_by_label(f"Compare {name}").check()
    button(page, "Compare").click()
    page.get_by_role("heading", name="3 runs compared").wait_for()
    scores = [f"{100 * report['final']['accuracy']:.1f} %" for report in reports]
    assert page.locator("#compare-curves .legend").first.locator("b").all_inner_texts() == scores
    kept = page.locator("#compare-rows tr", has_text="kept round").locator("td").all_inner_texts()
    assert kept == [str(report["final"]["round"]) for report in reports]
    assert page.locator("#study-remarks").is_visible() == ("0" in kept[1:])
    assert [chart.locator("circle").count() for chart in page.locator("#study-charts svg").all()] == [3, 3]
    assert "with 2 seeds" in page.locator("#study-legend").inner_text()
    page.locator("#history").screenshot(path=pictures / "study.png")

    for name, report in zip(names[:2], reports, strict=False):
        page.goto(f"{site.url}api/runs/{name}/report")
        for title in ("Rounds", "Workers"):
            table = page.locator("section", has=page.get_by_role("heading", name=title, exact=True)).locator("table")
            cells = table.first.locator("tbody [data-label='bytes up']").all_inner_texts()
            total = sum(float(cell.split()[0]) * {"B": 1, "kB": 1e3, "MB": 1e6}[cell.split()[1]] for cell in cells)
            assert total == pytest.approx(report["final"]["bytes_up"], rel=0.005), "each cell has three digits"


def test_run_again_changes_only_what_the_user_changes(look, site):
    page = open_dashboard(look, site)
    first = {"workload": "image-classification", "preset": "fine-tuned", "data": "gate", "workers": ABSENT, "rounds": 7}
    first["set"] = [f"workload.backbone={site.backbone}"]
    assert page.request.post(f"{site.url}api/runs?run_id=first", data=first, headers={"X-NeuroFed": "1"}).ok
    page.goto(f"{site.url}#first")
    await_heading(page, "first waiting")
    page.set_viewport_size({"width": 1280, "height": 800})

    def run_again(name, field, value):
        page.goto(f"{site.url}#first")
        await_heading(page, "first waiting")
        button(page, "Run again with changes").click()
        page.locator(f"#start-{field}").select_option(value)
        assert page.locator("#start-name").input_value() == ""
        assert button(page, "Start").evaluate("one => one.getBoundingClientRect().bottom <= innerHeight")
        page.locator("#start-name").fill(name)
        button(page, "Start").click()
        await_heading(page, f"{name} waiting")
        return page.request.get(f"{site.url}api/runs/{name}/submission").json()

    button(page, "Run again with changes").click()
    page.locator("#start-name").fill("cancelled")
    button(page, "Cancel").click()
    earlier = page.request.get(f"{site.url}api/runs/first/submission").json()
    assert earlier["set"]["codec.down"] == "int8"
    assert run_again("other-data", "data", "other") == earlier | {"options": earlier["options"] | {"data": "other"}}
    for changed in (run_again("other-preset", "preset", "tiny"), run_again("other-codec", "codec", "dense")):
        assert (changed["options"]["codec"], changed["options"]["rounds"]) == ("dense", 7)
        assert "codec.down" not in changed["set"]


def test_a_hidden_tab_catches_up_with_a_run_that_was_resumed_elsewhere(look, site):
    queue(site, "blocker")
    queue(site, "resumed", workers=1, data="other", rounds=1)
    for name in ("resumed", "blocker"):
        site.client.stop(name)
    page = open_dashboard(look, site, "resumed")
    await_heading(page, "resumed stopped")
    page.locator("#link.over").wait_for()
    hide = """(hidden) => {
      Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }"""
    page.evaluate(hide, True)
    site.client.resume("resumed")
    wait_until(page, lambda: list_states(site)["resumed"] == "completed", "the run to complete")
    page.evaluate(hide, False)
    await_heading(page, "resumed completed")
    assert "%" in page.locator("#headline").inner_text()


def test_forgotten_and_removed_workers_leave_the_table(look, site):
    page = open_dashboard(look, site, "past")
    (command,) = page.locator("#attention code", has_text="--forget").all_inner_texts()
    arguments = command.replace("NAME", "pi-3").split()[1:]
    assert run(*arguments, folder=site.folder).returncode == 0, "the alert's command works as it is"
    board_row(page, "pi-3").wait_for(state="hidden")
    open_board(page, "pi-4")
    button(page, "Remove pi-4").click()
    page.locator("#ask-yes").click()
    button(page, "Copy: Uninstall").wait_for()
    button(page, "Close").click()
    board_row(page, "pi-4").wait_for(state="hidden")
    button(page, "Show 2 former workers").click()
    assert [board_row(page, name).locator(".pill").inner_text() for name in ("pi-3", "pi-4")] == ["former"] * 2


def test_a_removed_board_cannot_come_back_with_the_invitation_of_several(look, site):
    page = open_dashboard(look, site, "boards")
    wait_until(page, lambda: page.evaluate("document.activeElement.id") == "boards", "the link to lead to the workers")
    button(page, "Add a board").click()
    page.locator("#invite-name").fill("hall")
    page.get_by_label("Number of boards").fill("5")
    page.locator("#invite-more summary").click()
    page.get_by_label("Camera", exact=True).fill("192.168.1.30")
    button(page, "Make the invitation").click()
    (advice, *_) = re.findall(r"rtsp://\S+", page.locator("#invite-error", has_text="rtsp").inner_text())
    page.get_by_label("Camera", exact=True).fill(advice)
    page.get_by_label("Folder with its data").fill("/srv/hall")
    button(page, "Make the invitation").click()
    (token,) = re.findall(r"echo :(\S+)", page.locator("#invite-steps code").inner_text())
    button(page, "Close").click()

    def join(attempt):
        JoinToken("hall-1", token, "", (site.folder / "pki/server/ca.crt").read_text()).write(site.folder / "token")
        options = ("--token-file=token", f"--tls-dir=tls-{attempt}", f"--state-dir=state-{attempt}")
        return fork("worker", "join", site.address, *options, folder=site.folder, output=site.folder / "hall.log")

    with contextlib.ExitStack() as stack:
        stack.callback(join(1).kill)
        open_board(page, "hall-1")
        button(page, "Remove hall-1").click()
        page.locator("#ask-yes").click()
        page.locator("#ask", has_text="The invitation hall is withdrawn").wait_for()
        stack.callback((again := join(2)).kill)
        wait_until(page, lambda: again.poll() is not None, "the refusal")
    assert re.search("withdrawn|revoked", (site.folder / "hall.log").read_text())
    assert not (site.folder / "tls-2/tls.crt").exists()
    assert "hall-1" not in [worker.name for worker in site.client.workers()]


def test_a_renamed_class_raises_no_alert_and_has_no_new_examples(look, site):
    def read_offer():
        (gate,) = (worker for worker in site.client.workers() if worker.name == "gate")
        return next(offer for offer in gate.data if offer.name == "gate")

    def rename(old, new):
        board.get_by_label("Show", exact=True).select_option(old)
        board.locator(f"#frames [data-name*='/{old}/']").first.wait_for()
        button(board, "Rename class").click()
        board.get_by_label("Name", exact=True).fill(new)
        board.keyboard.press("Enter")
        wait_until(board, lambda: new in read_offer().classes, "the worker to report it")
        return read_offer()

    board = open_labelling(look, site)
    first, second = rename("blue", "navy"), rename("navy", "azure")
    assert (first.examples, first.deleted) == (second.examples, second.deleted)
    sizes = board.locator("#classes small")
    wait_until(board, lambda: sum(map(int, sizes.all_text_contents())) == second.examples, "the same count")
    page = open_dashboard(look, site, "gates")
    board_row(page, "gate").get_by_text(f"gate ({second.examples})").wait_for()
    assert "azure" not in json.dumps(page.request.get(f"{site.url}api/workers").json()["attention"])
    assert "Waits for 1 000 new examples" in re.sub(r"\s", " ", page.locator("#run-waits").inner_text())
    listed = run("runs", "--address", site.address, "--tls-dir=pki/operator", folder=site.folder).stdout
    assert re.search(r"gates .* accuracy \S+ % .*J \(modelled\) .* have 1000 new examples", listed)
    board.go_back()
    board.go_back()
    board.go_back()
    wait_until(board, lambda: not board.get_by_label("Show", exact=True).input_value(), "Back to show the frames")
    rename("azure", "blue")
