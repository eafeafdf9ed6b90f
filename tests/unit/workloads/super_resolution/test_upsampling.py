from __future__ import annotations

import numpy as np
import pytest
import torch

from workloads.super_resolution.photos.latent import to_image
from workloads.super_resolution.photos.upsampling import UPSAMPLERS, UpsamplerName, upsample_to_latent


@pytest.mark.slow
@pytest.mark.parametrize("method", UPSAMPLERS)
def test_every_method_keeps_to_the_grid_of_resized_images(method: UpsamplerName) -> None:
    columns = np.arange(12.0)  # a slope of 8 grey levels a pixel, and of 2 in an image of four times the sides
    low = np.repeat(np.tile(40 + 8 * columns, (12, 1))[..., None], 3, axis=2).astype(np.uint8)
    large = to_image(upsample_to_latent([low], UPSAMPLERS[method]))
    wanted = 40 + 2 * (np.arange(48) - 1.5)
    assert large.shape == (48, 48, 3)
    assert large[12:-12, 12:-12] == pytest.approx(np.tile(wanted[12:-12, None], (24, 1, 3)), abs=0.01)


def test_images_are_stacked_in_their_order() -> None:
    lows = [np.full((4, 4, 3), level, np.uint8) for level in (0, 255)]
    assert upsample_to_latent(lows).flatten(1).mean(1) == pytest.approx(torch.tensor([-1.0, 1.0]))
