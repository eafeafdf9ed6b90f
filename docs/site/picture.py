"""The README's picture: parts of the web page for a run on gestures and for one on text, as a browser shows them.

    python docs/site/picture.py GESTURE_RUNS TEXT_RUNS

Each folder holds one run with test data: tclsta's `fine-tuned` on MSR Action3D, and super-resolution's `pretrained` on
`benchmarks.pictures.domains.write_text`. The gestures have no open licence, so the picture shows none of them.
It needs the extras `browser` and `images`, and Chromium.
"""

from __future__ import annotations

import io
import shutil
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from PIL import Image
from playwright.sync_api import ViewportSize, sync_playwright

from neurofed.local_fleet import LocalFleet

PICTURE = Path(__file__).parents[1] / "pictures" / "run.webp"
WINDOW: ViewportSize = {"width": 1280, "height": 900}
CHART, SAMPLES = "figure:has(#chart-quality)", "#samples-panel"
GAP_PIXELS = 14


def take_screenshots(runs: Path, selectors: Sequence[str]) -> list[Image.Image]:
    """Parts of the page of the newest run in a folder."""
    with (
        tempfile.TemporaryDirectory() as logs,
        LocalFleet("127.0.0.1:0", runs, Path(logs), (), http="0") as fleet,
        sync_playwright() as playwright,
    ):
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-sandbox"])
        page = browser.new_page(viewport=WINDOW, reduced_motion="reduce")
        page.goto(fleet.url)
        page.locator("#samples img").first.wait_for()
        page.wait_for_timeout(1000)  # until the images are loaded
        parts = [Image.open(io.BytesIO(page.locator(part).screenshot())).convert("RGB") for part in selectors]
        browser.close()
    return parts


def main(gesture_runs: Path, text_runs: Path) -> None:
    """Write both charts side by side, above the samples of text."""
    (accuracy,) = take_screenshots(gesture_runs, [CHART])
    psnr, samples = take_screenshots(text_runs, [CHART, SAMPLES])
    samples_top = max(accuracy.height, psnr.height) + 2 * GAP_PIXELS
    size = samples.width + 2 * GAP_PIXELS, samples_top + samples.height + GAP_PIXELS
    picture = Image.new("RGB", size, samples.getpixel((0, 0)))  # a corner has the page's colour
    picture.paste(accuracy, (GAP_PIXELS, GAP_PIXELS))
    picture.paste(psnr, (picture.width - GAP_PIXELS - psnr.width, GAP_PIXELS))
    picture.paste(samples, (GAP_PIXELS, samples_top))
    picture.save(PICTURE, quality=88)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
