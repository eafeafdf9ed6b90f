"""A newcomer under Compose starts two runs, sees why they differ, predicts, and deletes one, all from the dashboard."""

from __future__ import annotations

import contextlib
import shlex

import pytest
import support.pictures
from support.browser import OPERATOR, VIEWER, guarded, log_in, wait_until
from support.processes import fork, run

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

LOWEST_PILL_CONTRAST = """() => {
  const canvas = new OffscreenCanvas(1, 1).getContext("2d", { willReadFrequently: true });
  const luminance = (...layers) => {
    for (const colour of layers) { canvas.fillStyle = colour; canvas.fillRect(0, 0, 1, 1); }
    const [r, g, b] = [...canvas.getImageData(0, 0, 1, 1).data].map((v) => ((v / 255 + 0.055) / 1.055) ** 2.4);
    return 0.2126 * r + 0.7152 * g + 0.0722 * b + 0.05;
  };
  const page = getComputedStyle(document.body).backgroundColor;
  return Math.min(...["completed", "running", "failed", "stopped", "waiting", "receiving", "rejected"].map((state) => {
    const pill = Object.assign(document.createElement("span"), { className: `pill ${state}` });
    const { color, backgroundColor } = getComputedStyle(document.body.appendChild(pill));
    pill.remove();
    const ratio = luminance(color) / luminance(page, backgroundColor);
    return Math.max(ratio, 1 / ratio);
  }));
}"""


def photograph(page, pictures, name, part=None):
    for width, theme in ((390, "dark"), (390, "light"), (1280, "dark"), (1280, "light")):
        page.set_viewport_size({"width": width, "height": 900})
        if page.evaluate("document.documentElement.dataset.theme") != theme:
            page.locator("#theme").dispatch_event("click")
        wait_until(page, lambda: page.evaluate("document.documentElement.scrollWidth <= innerWidth"), "it to fit")
        assert page.evaluate(LOWEST_PILL_CONTRAST) >= 4.5
        (page.locator(part) if part else page).screenshot(path=pictures / f"experiment-{name}-{width}-{theme}.png")


def start(page, name):
    page.locator("#start-name").fill(name)
    page.get_by_role("button", name="Start", exact=True).click()
    page.locator(".heading h1", has_text=f"{name} completed").wait_for()


def run_twice(page, pictures, complaints):
    """Returns the command that the dashboard offers for the second run's model."""
    page.get_by_role("button", name="New run").first.click()
    page.get_by_label("Preset").select_option("tiny")
    page.locator("#start-more summary").click()
    page.get_by_label("Add a setting").select_option("workload.lr")
    settings = page.get_by_label("Settings, one in each line")
    preset_lr = settings.input_value().removeprefix("workload.lr=")
    settings.fill("lrr=1")
    page.get_by_role("button", name="Start", exact=True).click()
    page.locator("#start-error", has_text="lrr").wait_for()
    settings.fill("")
    page.locator("#start-codec").select_option("int8")
    page.locator("#start-chip").select_option("vcu128")
    start(page, "first")
    complaints.clear()  # the requests before the login, and the wrong setting

    page.get_by_role("button", name="Run again with changes").click()
    page.get_by_role("heading", name="Run first again").wait_for()
    filled = [page.locator(f"#start-{name}").input_value() for name in ("preset", "codec", "chip")]
    assert filled == ["tiny", "int8", "vcu128"]
    settings.fill("lr = 0.00037")
    photograph(page, pictures, "again")
    start(page, "second")
    page.locator("#run-changes", has_text="workload.lr=0.00037").wait_for()
    photograph(page, pictures, "run")

    for name in ("first", "second"):
        page.get_by_label(f"Compare {name}").press("Space")
    page.get_by_role("button", name="first", exact=True).dispatch_event("click")  # draws the rows again
    page.locator("#runs .current", has_text="first").wait_for()
    assert page.evaluate("document.activeElement.ariaLabel") == "Compare second"
    page.get_by_role("button", name="Compare", exact=True).click()
    page.locator("#compare-rows .setting").wait_for()
    assert page.locator("#compare-rows .setting > *").all_inner_texts() == [
        "workload.lr",
        f"{preset_lr} (preset)",
        "0.00037",
    ]
    page.locator("#run-name", has_text="first").wait_for()
    page.locator("#chip summary").click()
    for part in ("forward", "update", "DRAM"):
        shown = page.locator("#totals-energy li", has_text=part).locator("b").inner_text()
        assert page.locator("#compare-rows tr", has_text=f"… {part}").locator("td").first.inner_text() == shown
        assert shown in page.locator("#energy tr", has_text=part).inner_text()
    photograph(page, pictures, "compared", "#history")
    page.get_by_role("button", name="second", exact=True).click()
    return page.locator("#next-step code", has_text="--run second").inner_text()


def delete(page, name):
    page.locator("#run-name", has_text=name).wait_for()
    page.locator("#delete").click()
    page.locator("#ask-yes").click()
    page.locator("#toast", has_text=f"{name} has been deleted").wait_for()


def test_two_learning_rates_are_compared_used_and_deleted(look, tmp_path, pictures, monkeypatch):
    monkeypatch.setenv("NEUROFED_DEPLOYMENT", "compose")
    support.pictures.pictures(tmp_path / "photos", "blue red", 10)
    with guarded(tmp_path) as url, contextlib.ExitStack() as closing:
        address = (tmp_path / "address").read_text().splitlines()[0]
        options = ("--name", "worker-1", "--state-dir", "state", "--data", "own=photos")
        worker = fork("worker", "join", address, *options, folder=tmp_path, output=tmp_path / "worker.log")
        closing.callback(worker.wait)
        closing.callback(worker.kill)
        page = log_in(look.at(url), OPERATOR)
        closing.callback(page.context.close)
        page.locator(".worker", has_text="own (20)").wait_for()
        command = run_twice(page, pictures, look.complaints)

        program, _, arguments = command.partition(" cli ")
        assert program == "docker compose run --rm"
        assert "NEUROFED_FILES" in run(*shlex.split(arguments), folder=tmp_path).stderr
        predicted = run(*shlex.split(arguments.replace("FILE_OR_FOLDER", "photos/red")), folder=tmp_path)
        assert (predicted.returncode, len(predicted.stdout.splitlines())) == (0, 10), predicted.stderr
        assert look.complaints == []

        viewer = log_in(look.at(url), VIEWER)
        viewer.locator("#run-changes", has_text="0.00037").wait_for()
        assert viewer.locator("#delete, #again").locator("visible=true").count() == 0
        assert viewer.request.post(f"{url}api/runs/second/delete", headers={"X-NeuroFed": "1"}).status == 403
        viewer.context.close()
        look.complaints.clear()

        page.locator("#delete").click()
        photograph(page, pictures, "delete")
        page.get_by_role("button", name="Cancel").click()
        assert (tmp_path / "runs/second").exists()
        delete(page, "second")
        page.locator("#comparison").wait_for(state="hidden")
        assert [path.parent.name for path in tmp_path.glob("runs/*/events.jsonl")] == ["first"]
        delete(page, "first")
        page.get_by_role("heading", name="No run yet").wait_for()
        assert page.locator("#run").is_hidden()


def test_running_again_keeps_the_options_that_have_no_field(look, tmp_path):
    with guarded(tmp_path) as url:
        page = log_in(look.at(url), OPERATOR)
        page.get_by_role("heading", name="No run yet").wait_for()
        look.complaints.clear()
        first = {"preset": "tiny", "workers": 3, "seed": 5, "local_steps": 7, "trace": False}
        first |= {"every_s": 90, "burst": 2, "rounds": 1_000_000, "strategy": "fedadam", "set": ["strategy.lr=0.5"]}
        answer = page.request.post(f"{url}api/runs?run_id=first", data=first, headers={"X-NeuroFed": "1"})
        assert answer.ok, answer.text()
        page.reload()
        page.get_by_role("button", name="Run again with changes").click()
        page.get_by_text("Keep the other options of first").wait_for()
        page.locator("#start-name").fill("second")
        page.get_by_role("button", name="Start", exact=True).click()
        page.locator("#toast", has_text="second is in the queue").wait_for()
        submitted = [page.request.get(f"{url}api/runs/{name}/submission").json() for name in ("first", "second")]
        assert submitted[0] == submitted[1]
        assert submitted[1]["options"].items() >= {key: first[key] for key in first.keys() - {"set"}}.items()
        page.context.close()
