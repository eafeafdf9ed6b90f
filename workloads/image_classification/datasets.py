"""Images that every machine has: handwritten digits, and dead leaves for calibration."""

from __future__ import annotations

import numpy as np

from workloads.data.image_datasets import ArrayDataset
from workloads.data.synthetic.leaves import dead_leaves
from workloads.data.synthetic.moving_actions import scans
from workloads.data.transforms import Pixels, center_crop

DIGITS = tuple("0123456789")
"""Names of the classes of the handwritten digits."""
_DIGITS_HELD_OUT = 360
_LEAVES_SIDE = 64


def digits(size: int) -> tuple[ArrayDataset, ArrayDataset]:
    """scikit-learn's handwritten digits for training and for testing. Other people wrote those of the test set."""
    grey, labels = scans()
    colour = np.rint(grey * 255).astype(np.uint8)[..., None].repeat(3, axis=3)
    pixels = np.stack([center_crop(scan, size) for scan in colour])
    split = len(labels) - _DIGITS_HELD_OUT
    return ArrayDataset(pixels[:split], labels[:split]), ArrayDataset(pixels[split:], labels[split:])


def leaves_in_colour(rng: np.random.Generator, size: int) -> Pixels:
    """An image (S, S, 3) for calibration. Its statistics, also between colours, are like those of photos."""
    side = max(size, _LEAVES_SIDE)
    grey, *colours = (dead_leaves(rng, side)[:size, :size].astype(np.float32) for _ in range(4))
    mixed: Pixels = ((3 * grey[..., None] + np.stack(colours, axis=2)) / 4).astype(np.uint8)
    return mixed
