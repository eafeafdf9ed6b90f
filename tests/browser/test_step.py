"""The chip at work, on the page and in the report, on a desk and on a phone."""

from pathlib import Path

import pytest
from support.browser import NASTY, VIEWER, Look, guarded, wait_until
from support.steps import list_step_metrics, write_run_with_step

pytestmark = pytest.mark.e2e

FITS = "document.documentElement.scrollWidth <= document.documentElement.clientWidth"


def test_page_and_report_show_twenty_cores(look: Look, tmp_path: Path, pictures: Path) -> None:
    metrics = {name.replace("conv2", NASTY): value for name, value in list_step_metrics().items()}
    write_run_with_step(tmp_path / "runs", "drawn", metrics)
    with guarded(tmp_path) as url:
        page = look.at(url)
        page.get_by_label("Token").fill(VIEWER)
        page.keyboard.press("Enter")
        page.locator("#step").wait_for()
        look.complaints.clear()  # the request before the login
        assert page.locator("svg.chip:visible").count() == 2
        page.get_by_text("Timeline", exact=True).click()
        with page.expect_popup() as opened:
            page.get_by_role("link", name="Open the report").click()
        for view in (page, opened.value):
            for width in (1280, 390):
                view.set_viewport_size({"width": width, "height": 900})
                wait_until(view, lambda v=view: v.evaluate(FITS), f"the pictures to fit {width} pixels")
                assert view.locator(".core:visible").count() == 20
                assert view.locator(".dram:visible").count() == 1
                assert view.locator("svg.chip:visible").count() == 3
                assert view.locator("svg.chip:visible", has_text="Waits for").count() == 1
        page.locator("#step").screenshot(path=pictures / "step-390.png")
        assert NASTY in page.locator("#step").text_content()
        assert page.evaluate("window.hacked") is None
        page.context.close()
