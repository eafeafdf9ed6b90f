"""Interpolates one grey image in float32, in several passes.

The known pixels are kept bit for bit. The result depends only on them, the options and the prior, and not on random
numbers. The memory is that of a few images of the result's size and one block of patches.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import product
from math import ceil

import numpy as np
import torch
from torch import Tensor

from workloads.data.resampling import enlarge, gaussian_blur
from workloads.interpolation import dictionaries
from workloads.interpolation.linear_systems import combine
from workloads.interpolation.matching import Search
from workloads.interpolation.options import Options
from workloads.interpolation.patches import (
    Floats,
    Indices,
    PatchAverager,
    Place,
    gather,
    pixel_offsets,
    split_into_blocks,
    variance_around_plane,
)
from workloads.interpolation.prior import Prior
from workloads.interpolation.regression import Regression
from workloads.progress import Progress

FACTORS = (2, 3, 4)
_KNOWN: Place = (0, 0)
_GROUP_REACH = 0.6
"""The part of the radius within which a dictionary's group is searched. All phases offer matches for it."""
_ERROR_OFFSET = 12.0
"""Added to the mean squared error of a prediction. The weight of the prediction is one over this sum."""


def patch_sides(factor: int) -> tuple[int, int]:
    """Sides of the patches in the first pass and in later ones: multiples of the factor, to cover all pixels."""
    return {2: (8, 6), 3: (9, 6), 4: (8, 8)}[factor]


@contextmanager
def _without_buffers() -> Iterator[None]:
    """NumPy copies an operand through a buffer if its rows are shorter than that. Here this only takes time."""
    usual = np.setbufsize(256)
    try:
        yield
    finally:
        np.setbufsize(usual)


@_without_buffers()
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
    pixels = known.numpy()
    image = _restore_known(pixels, enlarge(known.double(), factor).float().numpy(), factor)
    thorough = options.thorough or prior is not None
    for pass_index in range(options.passes):
        last = pass_index == options.passes - 1
        step = _SolverPass(image.shape[1], factor, options, pass_index)
        if options.regression:
            image = _restore_known(pixels, step.regress(image, every=thorough or last), factor)
        if options.dictionary and (thorough or last):
            image = _restore_known(pixels, step.denoise(image, prior, every=thorough), factor)
        progress(pass_index + 1, options.passes)
    return torch.from_numpy(image)


def _restore_known(known: Floats, image: Floats, factor: int) -> Floats:
    """The image, clipped to black and white, with the known pixels put back."""
    image = image.clip(0.0, 255.0)
    image[::factor, ::factor] = known
    return image


def _list_compared_places(step: int, other: Place) -> list[Place]:
    """About half of a cell's places, because neighbouring pixels are alike. The known one and `other` come first."""
    chessboard = [(y, x) for y, x in product(range(step), repeat=2) if (y + x) % 2 == 0] if step > 2 else []
    return list(dict.fromkeys([_KNOWN, other, *chessboard]))


class _SolverPass:
    """One pass."""

    def __init__(self, width: int, factor: int, options: Options, pass_index: int) -> None:
        self._width, self._factor, self._options = width, factor, options
        self._phases = tuple(product(range(factor), range(factor)))
        first = pass_index == 0
        self._size = patch_sides(factor)[0 if first else 1]
        self._blur = options.prefilter * factor / 2 if first else 0.0
        self._trust = 0.0 if first else options.trust
        self._chessboard_colour = pass_index % 2
        progress = pass_index / max(1, options.passes - 1)
        self._threshold = options.threshold * (1 - 0.7 * progress) ** 2

    def regress(self, image: Floats, *, every: bool) -> Floats:
        """Predict the missing pixels again, with every patch or with every second one."""
        averager = PatchAverager(image)
        matched = gaussian_blur(torch.from_numpy(image), self._blur).numpy() if self._blur else image
        for corners, search in self._iter_blocks(matched, self._options.radius, every=every):
            mean = gather(matched, corners, self._list_pixels([_KNOWN])).mean(0)
            for down, across in self._phases[1:]:
                missing = (-down % self._factor, -across % self._factor)  # the place that these matches know
                # In a blurred image, two pixels of a cell tell as much as all
                compared = [_KNOWN, missing] if self._blur else _list_compared_places(self._factor, missing)
                matches = search.find(self._options.matches, ((down, across),), compared)
                if not len(matches.corners):  # the radius is too small for this phase
                    continue
                fitted, regression = self._plan_regression(compared)
                group = gather(matched, matches.corners, fitted)
                group -= mean
                coefficients, error = regression.fit(gather(matched, corners, fitted) - mean, group, matches.distances)
                pixels = self._list_pixels([missing])
                if self._trust:  # the fit has these pixels, after the known ones
                    sources = group[len(pixels) : 2 * len(pixels)]
                else:
                    sources = gather(image, matches.corners, pixels) - mean
                weights = np.reciprocal(error + _ERROR_OFFSET)
                averager.add(corners, pixels, combine(sources, coefficients) + mean, weights)
        return averager.average()

    def _plan_regression(self, compared: list[Place]) -> tuple[Indices, Regression]:
        """The pixels to fit, and their regression. An interpolated pixel also stands for one that is not compared."""
        options, fitted = self._options, self._list_pixels(compared if self._trust else [_KNOWN])
        trust = np.full(len(fitted), 2 * self._trust, np.float32)
        trust[: (self._size // self._factor) ** 2] = 1.0
        return fitted, Regression(trust, options.ridge * self._size**2, options.nonlocal_mean, options.reweight)

    def denoise(self, image: Floats, prior: Prior | None, *, every: bool) -> Floats:
        """Encode the patches sparsely and decode them: every patch or every second one."""
        options, averager = self._options, PatchAverager(image)
        pixels, compared = self._list_pixels(), _list_compared_places(self._factor, (1, 1))
        for corners, search in self._iter_blocks(image, ceil(_GROUP_REACH * options.radius), every=every):
            matches = search.find(options.group, self._phases, compared)
            patches, group = gather(image, corners, pixels), gather(image, matches.corners, pixels)
            mean = dictionaries.group_mean(group, matches.distances, nonlocal_mean=options.nonlocal_mean)
            values = dictionaries.denoise(patches, group, mean, self._threshold, reweight=options.reweight)
            if prior is not None and prior.size == self._size:
                use_prior = prior.applies_to(matches.distances)
                values.T[use_prior] = prior.denoise(torch.from_numpy(patches.T[use_prior]), self._threshold).numpy()
            averager.add(corners, pixels, values, np.ones(len(corners), np.float32))
        return averager.average()

    def _iter_blocks(self, image: Floats, radius: int, *, every: bool) -> Iterator[tuple[Indices, Search]]:
        """For each block: the corners of the reference patches that are not planes, and the search for their matches.

        Without `every`, only one colour of a chessboard: the patches overlap, so they still cover the image.
        """
        references = self._options.band * (1 if every else 2)
        for block in split_into_blocks(image.shape, self._size, self._factor, references):
            corners = block.list_corners(self._width)
            colours = np.add.outer(block.rows, block.columns).ravel() // self._factor % 2
            selected = np.flatnonzero((colours == self._chessboard_colour) | every)
            variance = variance_around_plane(gather(image, corners[selected], self._list_pixels()))
            selected = selected[variance > self._options.flat]
            if len(selected):
                yield corners[selected], Search(image, block, selected, radius)

    def _list_pixels(self, places: Sequence[Place] = ()) -> Indices:
        """The offsets of a patch's pixels at these places of each cell, or of all its pixels, row by row."""
        if not places:
            return pixel_offsets(self._size, self._width)
        return pixel_offsets(self._size, self._width, self._factor, places)
