"""An operator tries a model on the page."""

from pathlib import Path

import numpy as np
import pytest
from PIL import Image
from support.browser import OPERATOR, VIEWER, Look, guarded, upload
from support.folders import write_image, write_video
from support.predict import stored_run

import neurofed
from neurofed.events.log import EventLog
from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.control_pb2 import RUN_STATE_COMPLETED, RunSpec

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def store(runs: Path, name: str, workload: str, **settings: str) -> None:
    run = RunSpec(workload=workload, preset="tiny", data="own", rounds=1, settings=settings)
    log = EventLog(stored_run(runs, name, run) / "events.jsonl")
    for event in (m.ModelEvaluated(round=1, wall_s=1), m.CheckpointWritten(round=1)):
        log.emit(event)
    log.emit(m.RunFinished(state=RUN_STATE_COMPLETED))
    log.close()


def log_in(page, token: str, run: str):
    page.get_by_label("Token").fill(token)
    page.keyboard.press("Enter")
    page.get_by_role("heading", name=f"{run} completed").wait_for()
    return page


def test_an_operator_sees_the_class_of_a_clip_and_an_image_before_and_after(look: Look, tmp_path: Path) -> None:
    write_video(tmp_path / "clip", "left", np.random.default_rng(0))
    write_image(tmp_path / "scan", "left", np.random.default_rng(0))
    store(tmp_path / "runs", "clips", "tclsta", classes="left,right")
    store(tmp_path / "runs", "scans", "super-resolution")
    (expected,) = neurofed.predict(tmp_path / "clip.avi", run="clips", out=tmp_path / "runs")
    with guarded(tmp_path) as url:
        page = log_in(look.at(f"{url}#clips", width=390), OPERATOR, "clips")
        assert upload(page, tmp_path / "clip.avi") == expected.label
        assert page.evaluate("document.documentElement.scrollWidth") <= 390
        with pytest.raises(AssertionError, match=r"scan\.png: this model classifies"):
            upload(page, tmp_path / "scan.png")

        page.locator("#pick").select_option("scans")
        page.get_by_role("heading", name="scans completed").wait_for()
        assert page.locator("#quality-title").inner_text().startswith("PSNR")
        assert page.locator("#round-words").inner_text() == "1 round finished"
        assert page.locator("#headline").inner_text().startswith("No score")
        assert page.locator("#run").bounding_box()["y"] < 200 < page.locator("#boards").bounding_box()["y"]
        assert upload(page, tmp_path / "scan.png") == "Before After"
        page.get_by_text("192 × 192 pixels").wait_for()
        assert "an image of up to" in page.locator("#try-words").inner_text()
        page.get_by_role("button", name="Full size").click()
        assert page.get_by_alt_text("After").bounding_box()["width"] == 192
        with page.expect_download() as saved:
            page.get_by_role("button", name="Save").click()
        with Image.open(saved.value.path()) as image:
            assert (saved.value.suggested_filename, image.size) == ("scan-upscaled.png", (192, 192))

        viewer = log_in(look.at(f"{url}#clips"), VIEWER, "clips")
        assert viewer.locator("#try").is_hidden()
        page.close()
        viewer.close()
    look.complaints = [heard for heard in look.complaints if "401" not in heard and "422" not in heard]
