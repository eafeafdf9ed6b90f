"""Generates pages of random words. The font comes with Pillow, and is drawn in many weights, widths and slants."""

from __future__ import annotations

import numpy as np
from PIL import Image as Pillow
from PIL import ImageDraw, ImageFont, features

from workloads.settings import require
from workloads.super_resolution.photos.images import Image

_LETTERS = list("eeeeeeeetttttaaaaaoooooiiiinnnnsssshhhrrrrdddlllccuummwwffggyyppbvkjxqz")
"""About as frequent as in English."""
_FONT_PIXELS, _LINE_SPACING, _WORDS_IN_LINE = (22, 36), 1.25, 12
_WIDTHS, _SLANT, _SLANTED_SHARE = (0.85, 1.2), 0.2, 0.25
_OVERSAMPLING = 2
"""A page is drawn larger, so that its letters stay sharp when they are slanted."""


def generate_page(seed: int, index: int, size: int) -> Image:
    """Dark words on light paper, (size, size, 3)."""
    require(
        bool(features.check("freetype2")),
        "this Pillow was built without FreeType, so it cannot draw text: install its wheel, or use --preset leaves",
    )
    rng, side = np.random.default_rng([seed, index]), _OVERSAMPLING * size
    pixels = _OVERSAMPLING * int(rng.integers(*_FONT_PIXELS, endpoint=True))
    paper, ink = (tuple(rng.integers(low, high, 3).tolist()) for low, high in ((215, 256), (0, 70)))
    page, font, weight = (
        Pillow.new("RGB", (3 * side // 2, side), paper),
        ImageFont.load_default(pixels),
        rng.integers(3),
    )
    for top in range(0, side, round(_LINE_SPACING * pixels)):
        line = " ".join(draw_word(rng) for _ in range(_WORDS_IN_LINE))
        ImageDraw.Draw(page).text((0, top), line, ink, font, stroke_width=weight / 2)
    slant = _SLANT if rng.random() < _SLANTED_SHARE else 0.0
    shear = (1 / rng.uniform(*_WIDTHS), slant, 0, 0, 1, 0)
    styled = page.transform((side, side), Pillow.Transform.AFFINE, shear, Pillow.Resampling.BILINEAR)
    return np.array(styled.reduce(_OVERSAMPLING))


def draw_word(rng: np.random.Generator) -> str:
    """A random word, which may have a capital or a punctuation mark, or be a number."""
    word = "".join(rng.choice(_LETTERS, rng.integers(2, 9)))
    forms = word, word.capitalize(), f"{word},", f"{word}.", str(rng.integers(10_000))
    return forms[rng.choice(len(forms), p=(0.65, 0.15, 0.07, 0.07, 0.06))]
