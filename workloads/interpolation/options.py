"""Options of the solver."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from workloads.settings import Range


@dataclass(frozen=True, slots=True)
class Options:
    """Options of `interpolate`. Lengths are in pixels of the result, grey levels are from 0 to 255.

    The boolean options switch parts of the model off, to measure what each part contributes.
    """

    passes: Annotated[int, Range(0, 20)] = 3
    """Number of passes. Each searches similar patches and makes dictionaries again. 0 returns the bicubic image."""
    radius: Annotated[int, Range(1, 64)] = 10
    """Largest distance of similar patches, in rows and in columns. Those of a dictionary lie within 0.6 times this."""
    matches: Annotated[int, Range(1, 64)] = 8
    """Number of similar patches that predict a patch, for each phase of the grid."""
    ridge: Annotated[float, Range(1e-6)] = 12.0
    """Ridge penalty on the coefficient of the best match, per pixel of a patch. It is larger for worse matches."""
    trust: Annotated[float, Range(0.0, 1.0)] = 0.1
    """Weight of interpolated pixels in the fit, from the second pass on. Known pixels have the weight 1."""
    prefilter: Annotated[float, Range(0.0, 4.0)] = 0.85
    """Sigma of the Gaussian blur for the search and the fit of the first pass. It is given for a factor of 2 and grows
    with the factor. 0 means no blur."""
    flat: Annotated[float, Range(0.0)] = 1.0
    """Patches do not change if their variance around a plane is at most this value."""
    threshold: Annotated[float, Range(0.0)] = 3.0
    """Soft threshold of the codes times their deviation, in the first pass. It falls to a tenth in the last pass."""
    group: Annotated[int, Range(2, 64)] = 12
    """Number of similar patches whose axes are the dictionary of a patch."""
    regression: bool = True
    """Whether to use nonlocal linear regression."""
    dictionary: bool = True
    """Whether to use sparse coding in the dictionary of each group."""
    nonlocal_mean: bool = True
    """Whether regression and codes shrink towards the nonlocal mean. Otherwise they shrink towards zero and the plain
    mean."""
    thorough: bool = False
    """Whether all patches take part in all steps. Otherwise only the last regression uses all of them, other steps use
    every second one, and only the last pass uses dictionaries. Always on with a prior."""
    reweight: bool = False
    """Whether pixels that fit badly get less weight. With the default ridge this makes results worse."""
    self_test: bool = True
    """Whether to mix in the bicubic image as far as it is better in a test on the known pixels."""
    regions: bool = True
    """Whether the self-test decides for each region. Otherwise it makes one decision for the whole image."""
    band: Annotated[int, Range(1)] = 4096
    """Number of patches that are processed at once. It limits the memory and changes the result only by rounding."""
