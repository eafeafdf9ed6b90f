"""The README's picture: the top of a run's web page, as a browser shows it.

    python docs/site/picture.py URL

URL is the page of an aggregator whose five workers have trained the videos' preset `fine-tuned`. It needs the extra
`browser`, and Chromium.
"""

from __future__ import annotations

import io
import os
import shutil
import sys
from pathlib import Path

from PIL import Image
from playwright.sync_api import sync_playwright

PICTURE = Path(__file__).parents[1] / "pictures" / "run.webp"
WIDTH_PIXELS = 1280
MARGIN_PIXELS = 8
SCALE = 1.5


def take_screenshot(url: str) -> bytes:
    """The page from its top to the end of the chip's cores."""
    with sync_playwright() as playwright:
        arguments = ["--no-sandbox"] if os.geteuid() == 0 else []
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=arguments)
        page = browser.new_page(
            viewport={"width": WIDTH_PIXELS, "height": 900}, reduced_motion="reduce", device_scale_factor=SCALE
        )
        page.goto(url)
        bottom = page.locator("#step-pictures figure").first.evaluate("figure => figure.getBoundingClientRect().bottom")
        height = bottom + MARGIN_PIXELS
        content: bytes = page.screenshot(full_page=True, clip={"x": 0, "y": 0, "width": WIDTH_PIXELS, "height": height})
        browser.close()
    return content


if __name__ == "__main__":
    Image.open(io.BytesIO(take_screenshot(sys.argv[1]))).convert("RGB").save(PICTURE, quality=80)
