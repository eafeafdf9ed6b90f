"""Scores by class and warnings, on the page and in the report, on a desk and on a phone."""

from pathlib import Path

import pytest
from support.browser import NASTY, VIEWER, Look, guarded, wait_until, written_run
from support.scores import ALL_DEER, scored_run
from support.web import COMPLETED, new_run

from neurofed.v1 import monitor_pb2 as m

pytestmark = pytest.mark.e2e

OUT_OF_VIEW = """() => [document.documentElement, ...document.querySelectorAll(".sheet, .scroll, .card, figure")]
  .filter((box) => box.scrollWidth > box.clientWidth + 1).map((box) => box.textContent.slice(0, 40))"""


def test_scores_fit_the_screen_and_the_page_links_to_the_report(look: Look, tmp_path: Path) -> None:
    signs = [NASTY, *(f"speed limit of {n} kilometres per hour" for n in range(42))]
    matrix = [[9 * (predicted == max(1, true)) + (predicted == 5) for predicted in range(43)] for true in range(43)]
    for name, run in (("two", scored_run(ALL_DEER)), ("many", scored_run(matrix, classes=signs))):
        run[0].run_id = name
        written_run(tmp_path / "runs", name, [*run, COMPLETED])
    with guarded(tmp_path) as url:
        page = look.at(url)
        page.get_by_label("Token").fill(VIEWER)
        page.keyboard.press("Enter")
        page.locator("#run").wait_for()
        look.complaints.clear()  # the request before the login
        for name, classes in (("two", 2), ("many", 43)):
            page.goto(f"{url.rstrip('/')}/#{name}")
            page.get_by_role("heading", name=f"{classes} classes, lowest recall first").wait_for()
            assert page.get_by_role("link", name="Download the model").is_hidden()
            with page.expect_popup() as opened:
                page.get_by_role("link", name="Open the report").click()
            for view in (page, opened.value):
                assert "is never predicted" in view.locator(".warnings:visible").inner_text()
                for width in (1280, 390):
                    view.set_viewport_size({"width": width, "height": 900})
                    wait_until(view, lambda v=view: v.evaluate(OUT_OF_VIEW) == [], f"{name} to fit {width} pixels")
        assert page.evaluate("window.hacked") is None
        page.context.close()


@pytest.mark.slow
def test_an_upscaler_has_decibels_and_a_chart_for_each_loss(look: Look, tmp_path: Path) -> None:
    (tmp_path / "runs").mkdir()
    run = new_run(tmp_path / "runs", "scans")
    run.log.emit(m.RoundAggregated(round=1, updates=1, train_metrics={"loss": 6.891}))
    run.log.emit(m.ModelEvaluated(round=1, metrics={"psnr-db": 19.371, "loss": 0.0069}, wall_s=1.0))
    run.log.emit(COMPLETED)
    run.log.close()
    with guarded(tmp_path) as url:
        page = look.at(url)
        page.get_by_label("Token").fill(VIEWER)
        page.keyboard.press("Enter")
        page.locator("#headline").get_by_text("19.37 dB").wait_for()
        legends = [page.locator(f"#chart-{name} .legend b").all_inner_texts() for name in ("loss", "training")]
        assert legends == [["0.0069"], ["6.891"]]
        assert "psnr-db" not in page.locator("body").inner_text()
        label_ticks = """async (ticks) => {
            const script = document.querySelector("script[type=module]").src;
            const format = await import(new URL("./shared/format.js", script));
            return ticks.map((tick) => format.onAxis("psnr-db")(tick, 0.005));
        }"""
        assert page.evaluate(label_ticks, [23.745, 23.75, 23.755 + 1e-14]) == ["23.745", "23.75", "23.755"]
        report = page.request.get(f"{url}api/runs/scans/report").text()
        assert (report.count("Loss by round"), report.count("PSNR in dB by round"), "psnr-db" in report) == (
            2,
            1,
            False,
        )
        page.close()
    look.complaints = [heard for heard in look.complaints if "401" not in heard]
