"""The README's picture: the workers, the results and the cores of a run's web page, as a browser shows them.

    python docs/site/picture.py RUNS

The folder holds one run of image classification's preset `resnet18`. It needs the extra `browser`, and Chromium.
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
PARTS = "#workers", "#step", "#tiles"
ONLY_CORES = "#step-words, #step-pictures > figure:not(:first-child), #workers details"
"""What is hidden."""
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
        page.locator("#step-pictures figure").first.wait_for()
        page.locator(ONLY_CORES).evaluate_all("parts => parts.forEach(part => part.style.display = 'none')")
        parts = [Image.open(io.BytesIO(page.locator(part).screenshot())).convert("RGB") for part in selectors]
        browser.close()
    return parts


def main(runs: Path) -> None:
    """Write the parts below each other."""
    parts = take_screenshots(runs, PARTS)
    size = parts[0].width + 2 * GAP_PIXELS, sum(part.height + GAP_PIXELS for part in parts) + GAP_PIXELS
    picture = Image.new("RGB", size, parts[0].getpixel((0, 0)))  # a corner has the page's colour
    top = GAP_PIXELS
    for part in parts:
        picture.paste(part, (GAP_PIXELS, top))
        top += part.height + GAP_PIXELS
    picture.save(PICTURE, quality=88)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
