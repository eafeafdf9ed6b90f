"""The sums from which interpolation learns its dictionaries, computed directly."""

from __future__ import annotations

import torch

from workloads.interpolation.prior import CLASSES, augment_patches, classify


def sum_moments(patches: torch.Tensor) -> torch.Tensor:
    """Sums of z z^T (CLASSES, P P + 1, P P + 1) over patches (B, P P)."""
    z, classes = augment_patches(patches), classify(patches)
    return torch.stack([z[classes == patch_class].T @ z[classes == patch_class] for patch_class in range(CLASSES)])
