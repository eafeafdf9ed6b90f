"""Interpolates one grey image in float32, in several passes.

The known pixels are kept bit for bit. The result depends only on them, the options and the prior, and not on random
numbers. The memory is that of a few images of the result's size and one band of patches.
"""

from __future__ import annotations

from collections.abc import Iterator

import torch
from torch import Tensor

from workloads.data.resampling import enlarge, gaussian_blur
from workloads.interpolation import dictionaries
from workloads.interpolation.matching import Band, find_matches, split_into_bands
from workloads.interpolation.options import Options
from workloads.interpolation.prior import Prior
from workloads.interpolation.regression import RegressionOptions, predict
from workloads.progress import Progress

FACTORS = (2, 3, 4)
_ERROR_OFFSET = 4.0
"""Added to the mean squared error of a prediction. The weight of the prediction is one over this sum."""


def patch_sides(factor: int) -> tuple[int, int]:
    """Sides of the patches in the first pass and in later ones: multiples of the factor, to cover all pixels."""
    return {2: (8, 6), 3: (9, 6), 4: (8, 8)}[factor]


def solve(known: Tensor, factor: int, options: Options, prior: Prior | None, progress: Progress) -> Tensor:
    """Interpolate one grey image.

    Args:
        known: (H, W) float32. White is 255.
        factor: one of `FACTORS`.
        options: options of the solver.
        prior: dictionaries for patches with too few similar ones, or None.
        progress: called after each pass.

    Returns:
        (s H, s W). Every s-th pixel, from the first, is the known one.
    """
    image = _restore_known(known, enlarge(known.double(), factor).float(), factor)
    thorough = options.thorough or prior is not None
    for pass_index in range(options.passes):
        last = pass_index == options.passes - 1
        step = _SolverPass(image.shape[0], image.shape[1], factor, options, pass_index)
        if options.regression:
            image = _restore_known(known, step.regress(image, every=thorough or last), factor)
        if options.dictionary and (thorough or last):
            image = _restore_known(known, step.denoise(image, prior, every=thorough), factor)
        progress(pass_index + 1, options.passes)
    return image


def _restore_known(known: Tensor, image: Tensor, factor: int) -> Tensor:
    """The image, clipped to black and white, with the known pixels put back."""
    image = image.clamp(0.0, 255.0)
    image[::factor, ::factor] = known
    return image


def plane_projection(size: int) -> Tensor:
    """The matrix (P P, P P) that projects patches onto planes."""
    at = torch.arange(size, dtype=torch.float64) - (size - 1) / 2
    rows = torch.stack([torch.ones(size, size), at[:, None].expand(size, size), at.expand(size, size)]).flatten(1)
    rows = rows / rows.norm(dim=1, keepdim=True)
    return torch.mm(rows.T, rows).float()


class _SolverPass:
    """One pass."""

    def __init__(self, height: int, width: int, factor: int, options: Options, pass_index: int) -> None:
        self._height, self._width, self._factor, self._options = height, width, factor, options
        self._phases = [(y, x) for y in range(factor) for x in range(factor)]
        first = pass_index == 0
        self._size = patch_sides(factor)[0 if first else 1]
        self._filtered = first and options.prefilter > 0
        self._blur = options.prefilter * factor / 2
        self._regression = RegressionOptions(
            options.radius,
            options.matches,
            options.ridge,
            0.0 if first else options.trust,
            options.nonlocal_mean,
            options.reweight,
        )
        progress = pass_index / max(1, options.passes - 1)
        self._threshold = options.threshold * (1 - 0.7 * progress) ** 2

    def regress(self, image: Tensor, *, every: bool) -> Tensor:
        """Predict the missing pixels again, with every patch or with every second one."""
        averager = PatchAverager(self._height, self._width)
        matched = gaussian_blur(image, self._blur) if self._filtered else image
        for top, band, plain in self._iter_bands(matched, image):
            selected, search_patches = self._select_patches(band, top, every=every)
            table = band.extract_patches(plain) if self._filtered else search_patches
            for phase in self._phases[1:]:
                if len(selected):
                    pixels, values, error = predict(band, search_patches, table, phase, selected, self._regression)
                    averager.add(band, top, selected, pixels, values, 1 / (error + _ERROR_OFFSET))
        return averager.average(image)

    def denoise(self, image: Tensor, prior: Prior | None, *, every: bool) -> Tensor:
        """Encode the patches sparsely and decode them: every patch or every second one."""
        averager = PatchAverager(self._height, self._width)
        options = self._options
        for top, band, _ in self._iter_bands(image, image):
            selected, table = self._select_patches(band, top, every=every)
            if not len(selected):
                continue
            index, distance = find_matches(band, options.radius, options.group, self._phases, selected)
            patch, group = table[band.references[selected]], table[index]
            mean = dictionaries.group_mean(group, distance, nonlocal_mean=options.nonlocal_mean)
            values = dictionaries.denoise(patch, group, mean, self._threshold, reweight=options.reweight)
            if prior is not None and prior.size == band.size:
                use_prior = prior.applies_to(distance)
                values[use_prior] = prior.denoise(patch[use_prior], self._threshold)
            weights = torch.ones(len(selected), 1)
            averager.add(band, top, selected, torch.arange(band.size**2), values, weights)
        return averager.average(image)

    def _iter_bands(self, image: Tensor, plain: Tensor) -> Iterator[tuple[int, Band, Tensor]]:
        """For each band: the row at which it begins, the band, and the same part of `plain`."""
        shape = (self._height, self._width)
        bands = split_into_bands(shape, self._size, self._factor, self._options.radius, self._options.band)
        for rows, first, count in bands:
            yield rows.start, Band(image[rows], first, count, self._size, self._factor), plain[rows]

    def _select_patches(self, band: Band, top: int, *, every: bool) -> tuple[Tensor, Tensor]:
        """Numbers of the reference patches that are not planes, and all patches.

        Without `every`, only the black squares of a chessboard: the patches overlap, so they still cover the image.
        """
        table = band.extract_patches(band.image)
        references = table[band.references]
        rest = references - references @ plane_projection(band.size)
        active = (rest.square().mean(1) > self._options.flat).view(band.rows, -1)
        if not every:
            row = (top + band.first) // band.step
            active[row % 2 :: 2, 1::2] = False
            active[1 - row % 2 :: 2, ::2] = False
        return active.flatten().nonzero()[:, 0], table


class PatchAverager:
    """Averages overlapping patches into an image (H, W): weighted sums for each pixel."""

    def __init__(self, height: int, width: int) -> None:
        self._sums = torch.zeros(height * width)
        self._weights = torch.zeros(height * width)
        self._shape = height, width

    def add(self, band: Band, top: int, selected: Tensor, pixels: Tensor, values: Tensor, weights: Tensor) -> None:
        """Add pixels of patches.

        Args:
            band: the band that the patches belong to.
            top: row of the image at which the band begins.
            selected: (C,) numbers of the band's reference patches.
            pixels: (M,) numbers of the pixels in a patch.
            values: (C, M).
            weights: (C, 1) or (C, M).
        """
        width = self._shape[1]
        patch = band.references[selected]
        corner = (patch // band.patches_across + top) * width + patch % band.patches_across
        at = (corner[:, None] + pixels // band.size * width + pixels % band.size).flatten()
        weights = weights.expand_as(values)
        self._sums.index_add_(0, at, (values * weights).flatten())
        self._weights.index_add_(0, at, weights.flatten())

    def average(self, image: Tensor) -> Tensor:
        """The means. Pixels without any patch are taken from `image`."""
        covered = self._weights > 0
        means = self._sums / torch.where(covered, self._weights, 1.0)
        return torch.where(covered, means, image.flatten()).view(self._shape)
