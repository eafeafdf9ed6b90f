"""Draws the attention of a clip over its time, below the movement in the window that gets most of it."""

from __future__ import annotations

from typing import Final

import numpy as np
from PIL import Image, ImageDraw
from torch import Tensor

from workloads.readers.videos import Bytes
from workloads.tclsta.fine_tuned.images import draw_images
from workloads.tclsta.loose.windows import spread_over_parts
from workloads.tclsta.settings import COLOURS

_BAR_ROWS, _TEXT_ROWS = 32, 14
_BAR_COLOUR: Final = (255, 190, 60)


def draw_attention(weights: Tensor, images: Tensor) -> Bytes:
    """An RGB picture, from the attention (W,) and the windows' images (W, intervals, S, S)."""
    movement = draw_images(images[weights.argmax()].unflatten(0, (-1, COLOURS)))
    columns = movement.shape[1]
    chart = Image.new("RGB", (columns, _BAR_ROWS + _TEXT_ROWS))
    draw = ImageDraw.Draw(chart)
    shares = spread_over_parts(weights)
    for part, height in enumerate((shares / shares.max()).tolist()):
        left = part * columns // len(shares)
        right = max(left, (part + 1) * columns // len(shares) - 2)
        draw.rectangle((left, round(_BAR_ROWS - height * (_BAR_ROWS - 2)), right, _BAR_ROWS), _BAR_COLOUR)
    draw.text((2, _BAR_ROWS + 1), "attention, without pauses")
    return np.vstack([movement, np.asarray(chart)])
