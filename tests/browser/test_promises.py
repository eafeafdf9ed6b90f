"""What a dialog says is what happens. One aggregator with TLS and tokens, and two real workers, serve all tests."""

from __future__ import annotations

import contextlib
import re
import time

import httpx
import pytest
import support.paced
from PIL import Image
from support.backbones import write_tiny_resnet
from support.browser import (
    OPERATOR,
    PATIENCE_S,
    await_heading,
    board_row,
    button,
    log_in,
    open_board,
    start_guarded,
    wait_until,
)
from support.common import need
from support.http_camera import HttpCamera
from support.lines import HOST, free_ports, paste
from support.pictures import pictures as write_pictures
from support.processes import fork, run

import neurofed
from neurofed.client import AggregatorClient
from neurofed.events.summary import is_over, run_state_name, worker_condition
from neurofed.security.options import Security
from neurofed.security.pki import Pki
from workloads.data.camera.unlabelled import mark_unlabelled

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

PHONE = 320
TINY = {"workload": "image-classification", "preset": "tiny", "workers": 2, "rounds": 1}


class Site:
    """The worker `gate` has a camera and a labelling page. Tests send the `second` one away, and may remove it."""

    def __init__(self, folder, stack):
        self.folder, self._stack = folder, stack
        self._names = ["yard", "shed"]
        Pki.create(folder / "pki", [HOST], ["gate", *self._names])
        support.paced.install(folder)
        for seed, name in enumerate(("gate", "second")):
            write_pictures(folder / name, "blue red", 30, seed)
        mark_unlabelled(folder / "gate/unlabelled")
        port = free_ports()
        self.address, options = f"127.0.0.1:{port}", ("--tls-dir=pki/server", f"--public-address={HOST}:{port}")
        _, self.url = stack.enter_context(start_guarded(folder, *options, "--grace-s=0.2", listen=self.address))
        self.client = stack.enter_context(AggregatorClient(self.address, Security(folder / "pki/operator")))
        camera = stack.enter_context(HttpCamera()).format_address("snapshot.jpg")
        self.start_worker("gate", "gate", "--camera", camera, "--serve=0", "--page=0")
        self.second, self.process = "", None

    def start_worker(self, name, data, *options):
        options += (f"--tls-dir=pki/worker-{name}", f"--state-dir=state-{name}", f"--data=own={data}")
        log = self.folder / f"{name}.log"
        worker = fork("worker", "join", self.address, *options, "--trust-aggregator", folder=self.folder, output=log)
        self._stack.callback(worker.wait)
        self._stack.callback(worker.kill)
        return worker

    def start_second(self, *, is_new=False):
        if is_new:
            self.second = self._names.pop(0)
        self.process = self.start_worker(self.second, "second")

    def list_connected(self):
        return {one.name for one in self.client.workers() if worker_condition(one) in ("idle", "training")}

    def submit(self, name, **options):
        self.client.submit(neurofed.run_spec(**{**TINY, **options}), name)

    def train(self, name, **options):
        self.submit(name, **options)
        list(self.client.watch(name))

    def submit_endless(self, name, **options):
        self.submit(name, **{"workload": "paced", "local_steps": 2, "rounds": 5000, **options})

    def list_states(self):
        return {entry.run_id: run_state_name(entry.state) for entry in self.client.runs()}

    def count_updates(self, name):
        return [view.updates for view in self.client.snapshot(name).rounds if view.checkpointed]


@pytest.fixture(scope="module")
def site(browser, tmp_path_factory):
    need("av", "video")
    with contextlib.ExitStack() as stack:
        site = Site(tmp_path_factory.mktemp("site"), stack)
        site.start_second(is_new=True)
        yield site


@pytest.fixture
def _both_workers(site, look):
    """A run that goes on would hold up the queue. Refusals are what these tests provoke."""
    deadline_s = time.monotonic() + PATIENCE_S
    while site.list_connected() != {"gate", site.second}:
        assert time.monotonic() < deadline_s, "waited in vain for both workers"
        time.sleep(0.05)
    yield
    for entry in site.client.runs():
        if not is_over(entry.state):
            site.client.stop(entry.run_id)
            list(site.client.watch(entry.run_id))
    look.complaints[:] = [text for text in look.complaints if "Failed to load resource" not in text]


@pytest.fixture
def page(site, look, _both_workers):
    """The dashboard of an operator."""
    return log_in(look.at(site.url), OPERATOR)


def show_run(page, site, name, state):
    page.goto(f"{site.url}#{name}")
    await_heading(page, f"{name} {state}")


def ask(page, label):
    """Press a button with the keyboard. Returns the words of its dialog."""
    button(page, label).press("Enter")
    return page.locator("#ask[open] #ask-words").inner_text()


def answer(page, label):
    """Returns the message on what has happened."""
    page.locator("#toast").evaluate("toast => toast.replaceChildren()")
    button(page.locator("#ask"), label).press("Enter")
    return page.locator("#toast:not(:empty)").inner_text()


def look_now(page):
    """The page would look at its server within five seconds."""
    page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")


def open_labelling(look, site, **screen):
    (url,) = re.findall(r"page is at (\S+),", (site.folder / "gate.log").read_text())
    page = log_in(look.at(url, **screen), (site.folder / "state-gate/page.token").read_text())  # the whole line
    page.locator("#board").wait_for()
    return page


def test_a_run_waits_after_a_drain_and_goes_on_with_fewer_workers(page, site, pictures):
    site.submit_endless("pair")
    site.submit("queued")
    show_run(page, site, "pair", "running")
    page.set_viewport_size({"width": PHONE, "height": 700})
    open_board(page, site.second)
    words = ask(page, f"Drain {site.second}")
    page.screenshot(path=pictures / "drain.png")
    assert "Run pair needs 2 workers, so it waits until enough have joined. You can continue it with 1 worker" in words
    assert "Run queued needs 2 workers, so it waits" in words
    answer(page, "Drain")
    assert page.evaluate("document.activeElement.id") == "boards"
    assert site.process.wait() == 0
    await_heading(page, "pair paused")
    assert page.locator("#run-waits").inner_text() == "Waits until 2 of the workers can train."

    show_run(page, site, "queued", "waiting")
    assert "It needs 2 workers, and has 1." in ask(page, "Train now")
    answer(page, "Continue with 1 worker")
    await_heading(page, "queued completed")
    assert site.count_updates("queued") == [1]

    site.start_second()
    show_run(page, site, "pair", "running")
    site.client.drain(site.second)
    await_heading(page, "pair paused")
    rounds = site.count_updates("pair")
    assert set(rounds) == {2}
    assert "a round needs 1 update from now on" in ask(page, "Resume")
    page.screenshot(path=pictures / "resume.png")
    assert answer(page, "Continue with 1 worker") == "pair continues."
    wait_until(page, lambda: site.count_updates("pair")[len(rounds) :][:2] == [1, 1], "rounds with one worker")
    site.process.wait()
    site.start_second()


def test_no_run_waits_for_a_forgotten_worker_and_a_removed_one_stays_out(page, site, pictures):
    name = site.second
    site.submit_endless("spare", min_workers=1, join_timeout_s=3600)
    show_run(page, site, "spare", "running")
    open_board(page, name)
    assert "Run spare can go on without it." in ask(page, f"Drain {name}")
    answer(page, "Drain")
    wait_until(page, lambda: site.count_updates("spare")[-1:] == [1], "a round without it")

    site.process.wait()
    site.start_second()
    wait_until(page, lambda: name in site.list_connected(), "its return")
    site.client.stop("spare")
    await_heading(page, "spare stopped")
    site.process.kill()
    wait_until(page, lambda: look_now(page) or button(page, f"Forget {name}").is_visible(), "its loss")
    assert "It leaves this list" in ask(page, f"Forget {name}")
    assert answer(page, "Forget") == f"{name} is forgotten."
    assert board_row(page, name).is_hidden()
    button(page, "Resume").press("Enter")
    await_heading(page, "spare running")
    site.client.stop("spare")

    page.get_by_role("button", name=re.compile("Show . former worker")).press("Enter")
    assert "can join with its certificate" in open_board(page, name).inner_text()
    assert "it cannot join again" in ask(page, f"Remove {name}")
    page.screenshot(path=pictures / "remove.png")
    button(page.locator("#ask"), "Remove").press("Enter")
    button(page, "Close").press("Enter")
    assert board_row(page, name).locator(".do button").count() == 0
    assert site.start_worker(name, "second").wait() == neurofed.errors.AccessError.exit_code
    site.start_second(is_new=True)


def test_stop_and_delete_say_what_is_left(page, look, site):
    site.submit_endless("first")
    site.submit("untrained")
    site.submit("quick")
    show_run(page, site, "untrained", "waiting")
    assert ask(page, "Stop") == "It stops at once. So far, it has no model to keep. You can resume it later."
    assert answer(page, "Stop") == "untrained is stopped."
    assert (site.list_states()["untrained"], site.client.models("untrained")) == ("stopped", [])
    assert page.locator("#time-words").inner_text() == "", "its time in the queue does not count"

    wait_until(page, lambda: site.count_updates("first"), "a model")
    other = log_in(look.at(f"{site.url}#quick"), OPERATOR)
    await_heading(other, "quick waiting")
    ask(other, "Stop")
    show_run(page, site, "first", "running")
    assert "It stops after the current step. It keeps its current model" in ask(page, "Stop")
    answer(page, "Stop")
    await_heading(other, "quick completed")
    assert answer(other, "Stop") == "quick had already completed, so nothing has changed."
    assert site.client.models("first")

    show_run(other, site, "first", "stopped")
    assert "Its models, its report and its log are deleted" in ask(page, "Delete")
    assert answer(page, "Delete") == "Run first has been deleted."
    assert not (site.folder / "runs/first").exists()
    look_now(other)
    other.locator("#toast", has_text="Run first has been deleted.").wait_for()


def test_a_run_that_diverges_says_so_and_leaves_no_quarantine(page, site):
    site.train("diverged", data="own", rounds=3, settings={"workload.lr": 1e9})
    show_run(page, site, "diverged", "failed")
    reason = page.locator("#run-reason").inner_text()
    assert "lower the learning rate" in reason
    assert "Error" not in reason
    site.train("rejected", rounds=5, settings={"workload.lr": 1e4, "workload.precision": "fp32"})
    assert any(worker.quarantined for worker in site.client.snapshot("rejected").workers)
    show_run(page, site, "rejected", "failed")
    assert [worker.quarantined for worker in site.client.workers()] == ["", ""]
    page.locator("#health-words", has_text="All 2 workers are").wait_for()


@pytest.mark.usefixtures("_both_workers")
def test_the_commands_lower_the_workers_and_follow_the_initial_model(site):
    def call(line):
        return run(*line.split(), "--address", site.address, "--tls-dir=pki/operator", folder=site.folder)

    site.train("absent", workers=3, join_timeout_s=0.1)
    site.train("masked", workers=3, join_timeout_s=0.1, privacy="secure-aggregation")
    assert "secure-aggregation needs at least 3" in call("resume masked --min-workers 2").stderr
    assert call("resume absent --min-workers 2").returncode == 0
    list(site.client.watch("absent"))
    assert call("submit --data own --initial absent --rounds 1 --run-id tuned").returncode == 0
    list(site.client.watch("tuned"))
    assert site.list_states().items() >= {"masked": "failed", "absent": "completed", "tuned": "completed"}.items()
    assert site.client.report("tuned")["preset"] == "tiny"


def test_each_invitation_begins_afresh_is_listed_and_can_be_withdrawn(page, site, tmp_path):
    button(page, "Add a board").click()
    page.get_by_label("Number of boards").fill("50")
    button(page, "Upgrade installed boards").click()
    command = page.locator("#invite-steps code").inner_text()
    button(page, "Close").click()
    button(page, "Add a board").click()
    assert (page.get_by_label("Number of boards").input_value(), page.inner_text("#invite-name-label")) == ("", "Name")
    page.keyboard.press("Escape")

    assert "upgrades installed boards" in open_board(page, "upgrade").inner_text()
    assert "Its command stops working." in ask(page, "Withdraw upgrade")
    answer(page, "Withdraw")
    assert board_row(page, "upgrade").is_hidden()
    assert "was withdrawn" in paste(command, tmp_path / "board").stderr


def test_log_out_ends_a_copied_cookie_on_both_pages(page, look, site, pictures):
    site.submit("watched", workers=9)
    pages = ("dashboard", page, "runs", "/watched/events"), ("labelling", open_labelling(look, site), "board", "")
    for name, own, path, stream in pages:
        own.set_viewport_size({"width": PHONE, "height": 700})
        look_now(own)
        own.locator("#link.live").wait_for()
        (cookie,) = own.context.cookies()
        url, copy = f"{own.url.partition('#')[0]}api/{path}", {"cookie": f"{cookie['name']}={cookie['value']}"}
        assert own.request.get(url, headers=copy).ok
        own.screenshot(path=pictures / f"{name}-phone.png")
        assert own.evaluate("document.documentElement.scrollWidth") <= PHONE
        assert button(own, "Log out").bounding_box()["height"] >= 44
        assert own is not page or page.locator("#pick").bounding_box()["width"] > PHONE / 2
        with httpx.stream(
            "GET", f"{url}{stream}", headers=copy, verify=False, trust_env=False, timeout=PATIENCE_S
        ) as opened:
            button(own, "Log out").click()
            own.get_by_label("Token").wait_for()
            assert opened.read(), "a stream of the login has ended with it"
        assert own.request.get(url, headers=copy).status == 401


def test_seeds_start_together_and_a_failed_run_does_not_change_their_comparison(page, site, pictures):
    site.submit("study-seed1", workers=9)
    site.client.stop("study-seed1")
    site.train("broken", workers=9, join_timeout_s=0.1)
    button(page, "New run").first.click()
    page.locator("#start-data").select_option("")
    page.get_by_label("Preset").select_option("tiny")
    page.locator("#start-rounds").fill("2")
    page.locator("#start-more summary").click()
    page.get_by_label("Seeds").fill("0, 1")
    page.locator("#start-name").fill("study")
    page.locator("#start-settings").fill("lr")
    button(page, "Start").click()
    assert "--set" not in page.locator("#start-error", has_text="add = and a value").inner_text()
    page.locator("#start-settings").fill("")
    button(page, "Start").click()
    page.locator("#start-error", has_text="'study-seed1' already exists").wait_for()
    assert "study-seed0" not in site.list_states()
    page.locator("#start-name").fill("again")
    button(page, "Start").click()
    page.locator("#toast", has_text="again-seed0, again-seed1 are in the queue.").wait_for()

    list(site.client.watch("again-seed1"))
    for name in ("again-seed0", "again-seed1", "broken"):
        page.get_by_label(f"Compare {name}").check()
    button(page, "Compare").click()
    page.get_by_role("heading", name="3 runs compared").wait_for()
    page.locator("#history").screenshot(path=pictures / "compare-failed.png")
    assert "accuracy (measured)" in page.locator("#study-charts svg").first.text_content()
    assert page.inner_text("#study-remarks") == "The figure leaves out the runs that have no accuracy: broken (failed)."
    assert re.search(r"The accuracy is .* Runs: again-seed0, again-seed1\.", page.inner_text("#study-legend"))
    swatches = page.locator("#compare-curves .legend").first.locator("path")
    looks = "paths => paths.map((one) => getComputedStyle(one)).map((style) => style.stroke + style.strokeDasharray)"
    assert len(set(swatches.evaluate_all(looks))) == 3


@pytest.mark.usefixtures("_both_workers")
def test_undo_takes_back_only_ones_own_step(look, site):
    first, second = open_labelling(look, site), open_labelling(look, site)
    frames = [f"0-{number}.jpg" for number in range(6)]
    for number, name in enumerate(frames):
        Image.new("RGB", (8, 8), (200, number, 0)).save(site.folder / "gate/unlabelled" / name)
    for person, names in ((first, frames[:1]), (second, frames[1:])):
        for name in names:
            person.locator(f"[data-name='{name}'] .pick").click()
        button(person, "Label as red").click()
        button(person, f"Undo: {len(names)} as red").wait_for()
    first.locator(f"[data-name='{frames[-1]}']").wait_for(state="hidden")
    first.keyboard.press("z")
    first.locator("#undo").wait_for(state="hidden")
    assert sorted(path.name for path in site.folder.glob("gate/red/*.jpg")) == frames[1:]
    second.keyboard.press("z")
    second.locator("#undo").wait_for(state="hidden")
    assert not list(site.folder.glob("gate/red/*.jpg"))


@pytest.mark.usefixtures("_both_workers")
def test_the_keys_move_a_dragged_crop_and_escape_cancels_it(look, site):
    board = open_labelling(look, site)
    button(board, "Crop").click()
    box = board.locator("#live").bounding_box()
    board.mouse.move(box["x"] + 10, box["y"] + 10)
    board.mouse.down()
    board.mouse.move(box["x"] + 60, box["y"] + 60)
    board.mouse.up()
    before = board.locator("#crop").bounding_box()
    board.keyboard.press("ArrowRight")
    assert board.locator("#crop").bounding_box()["x"] > before["x"]
    assert board.locator("#frames .selected").count() == 0
    board.keyboard.press("Escape")
    assert board.locator("#crop").is_hidden()


def test_both_pages_show_wrong_labels_and_a_deleted_class_keeps_its_new_name(page, look, site, pictures):
    settings = {"workload.backbone": str(write_tiny_resnet(site.folder / "tiny.safetensors")), "workload.size": "32"}
    site.submit("gates", preset="pretrained", data="own", rounds=10_000, new_examples=1000, settings=settings)
    show_run(page, site, "gates", "standing")
    site.client.choose_model("gates")
    board = open_labelling(look, site, width=PHONE)
    board.get_by_text("No changes are waiting").wait_for()

    wrong = write_pictures(site.folder / "wrong", "blue red", 100, seed=7)
    for colour, label in (("blue", "red"), ("red", "blue")):
        for path in (wrong / colour).iterdir():  # with its number and its dash, a file would belong to a track
            path.rename(site.folder / "gate" / label / path.name.replace("-", colour))
    board.get_by_label("Show", exact=True).select_option("red")
    words = board.locator("#progress-words", has_text="held out").inner_text()
    assert sum(map(int, re.findall(r"(\d+) (?:changes|new examples) are", words))) == 200
    button(page, "Train now").click()
    board.locator("#problems", has_text="The last training was refused").wait_for()
    board.screenshot(path=pictures / "refused-cycle.png")
    assert "`" not in board.inner_text("#problems")

    button(page, "Score the model").press("Enter")
    page.locator("#sites table").wait_for()
    for width in (1280, PHONE):
        page.set_viewport_size({"width": width, "height": 900})
        page.locator("#sites-panel").screenshot(path=pictures / f"sites-{width}.png")
    assert page.locator("#sites tbody th").all_inner_texts()[:2] == ["gate", site.second]
    assert "At gate, the classes 'blue' and 'red' seem exchanged" in page.inner_text("#sites .reason")
    assert page.inner_text("#sites caption") == "gates@1 on the data own"

    button(board, "Rename class").click()
    board.get_by_label("Name", exact=True).fill("pink")
    board.keyboard.press("Enter")
    board.locator("#frames [data-name^='pink/']").first.wait_for()
    words = ask(board, "Delete class")
    assert "no longer trains on its 130 examples" in words
    assert "its name stays in the list" in words
    button(board.locator("#ask"), "Delete").press("Enter")
    button(board, "Undo: pink deleted").wait_for()
    assert not list(site.folder.glob("gate/pink/*"))
    assert board.locator("#classes span").all_text_contents() == ["blue", "pink"]
    button(board, "Undo: pink deleted").click()
    button(board, "Undo: renamed to pink").wait_for()
    assert len(list(site.folder.glob("gate/pink/*"))) == 130
