"""Makes low-resolution images: blur, resizing, noise and JPEG, twice, after Real-ESRGAN (Wang et al. 2021).

`REAL_ESRGAN` has the probabilities and ranges with which ResShift trains. All random numbers come from the given
generator.
"""

from __future__ import annotations

import io
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt
from PIL import Image as Pillow

from workloads.readers.images import to_bytes
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.latent import BLOCK
from workloads.super_resolution.photos.resize import resize

_Float = npt.NDArray[np.float64]
_Bounds = tuple[float, float]
_KERNEL_KINDS = ("iso", "aniso", "generalised-iso", "generalised-aniso", "plateau-iso", "plateau-aniso")
_KERNEL_PROBABILITIES = (0.45, 0.25, 0.12, 0.03, 0.12, 0.03)
_MIN_SIDE = 4
_JPEG_UNIT = 16  # pixels; chroma has half the resolution


@dataclass(frozen=True, slots=True)
class DegradationStage:
    """One of the two stages: blur, resize, noise, JPEG.

    Attributes:
        blur: probability of a blur.
        largest: side of the largest blur kernel, in pixels.
        sinc: probability that the blur is an ideal low-pass filter, which causes ringing.
        sigma: standard deviation of the other blur kernels, in pixels.
        directions: probabilities of enlarging, shrinking, and neither.
        scales: smallest and largest factor.
        gaussian: probability of Gaussian noise. Otherwise the noise is Poisson noise.
        deviation: standard deviation of Gaussian noise, in grey levels.
        poisson: scale of Poisson noise.
        grey: probability that the noise is the same in all channels.
        quality: quality of JPEG.
    """

    blur: float = 1.0
    largest: int = 21
    sinc: float = 0.1
    sigma: _Bounds = (0.2, 3.0)
    directions: tuple[float, float, float] = (0.2, 0.7, 0.1)
    scales: _Bounds = (0.15, 1.5)
    gaussian: float = 0.5
    deviation: _Bounds = (1.0, 30.0)
    poisson: _Bounds = (0.05, 3.0)
    grey: float = 0.4
    quality: _Bounds = (30.0, 95.0)


@dataclass(frozen=True, slots=True)
class DegradationPipeline:
    """Two stages and a last filter.

    Attributes:
        first: the first stage.
        second: the second stage. It is used with the probability `again`.
        again: see `second`.
        final_sinc: probability of an ideal low-pass filter at the end.
    """

    first: DegradationStage
    second: DegradationStage
    again: float = 0.5
    final_sinc: float = 0.8

    def __call__(self, image: Image, rng: np.random.Generator) -> Image:
        """Reduce an image (H, W, 3) of 8 bits to a quarter of its height and width."""
        height = image.shape[0] // BLOCK
        width = image.shape[1] // BLOCK
        x = _apply_stage(image.astype(np.float64), self.first, rng)
        if rng.random() < self.again:
            x = _apply_stage(x, self.second, rng)
        x = resize(x, height, width)
        if rng.random() < self.final_sinc:
            x = convolve(x, sinc_kernel(rng.uniform(np.pi / 3, np.pi), _draw_kernel_size(rng, self.second.largest)))
        return to_bytes(x)


REAL_ESRGAN = DegradationPipeline(
    DegradationStage(),
    DegradationStage(
        blur=0.8, largest=15, sigma=(0.2, 1.5), directions=(0.3, 0.4, 0.3), scales=(0.3, 1.2), deviation=(1.0, 25.0),
        poisson=(0.05, 2.5),
    ),
)  # fmt: skip
"""The degradation with which ResShift trains."""
MILD = DegradationPipeline(
    DegradationStage(
        largest=9, sigma=(0.2, 0.8), directions=(0.3, 0.4, 0.3), scales=(0.5, 1.5), deviation=(1.0, 15.0),
        poisson=(0.05, 0.3), quality=(70.0, 95.0),
    ),
    DegradationStage(blur=0.2, largest=9, sigma=(0.2, 0.5), quality=(70.0, 95.0)),
    again=0.0,
)  # fmt: skip
"""The degradation with which ResShift tests."""


def draw_worker_pipeline(worker: int, seed: int) -> DegradationPipeline:
    """The degradation of one worker: the blur, noise and JPEG quality of a single camera.

    Args:
        worker: number of the worker.
        seed: seed of the run.
    """
    rng = np.random.default_rng([seed, 401, worker])
    sigma = rng.uniform(0.2, 1.6)
    deviation = rng.uniform(0.0, 12.0)
    quality = rng.uniform(50.0, 95.0)
    stage = DegradationStage(
        sinc=0.0, sigma=(sigma, sigma), directions=(0.0, 0.0, 1.0), gaussian=1.0, deviation=(deviation, deviation),
        grey=0.0, quality=(quality, quality),
    )  # fmt: skip
    return DegradationPipeline(stage, stage, again=0.0, final_sinc=0.0)


def degrade_mildly(low: Image, rng: np.random.Generator) -> Image:
    """Give an image (h, w, 3) the flaws of photos from cameras and the web: at least one of blur, noise and JPEG."""
    blurred = noisy = compressed = False
    while not (blurred or noisy or compressed):
        blurred, noisy, compressed = rng.random(3) < (0.15, 0.6, 0.85)
    x = low.astype(np.float64)
    if blurred:
        sigma = rng.uniform(0.4, 0.9)
        x = convolve(x, blur_kernel(5, sigma, sigma, 0.0))
    if noisy:
        is_grey = rng.random() < 0.2 or (low == low[..., :1]).all()
        x = x + rng.uniform(1.0, 8.0 if is_grey else 12.0) * rng.standard_normal((*x.shape[:2], 1 if is_grey else 3))
    if not compressed:
        return to_bytes(x)
    # A network would find JPEG's blocks by their distance from a patch's border, which a large image does not tell.
    top, left = rng.integers(_JPEG_UNIT, size=2)
    shifted = np.pad(to_bytes(x), ((top, 0), (left, 0), (0, 0)), mode="reflect")
    return compress_jpeg(shifted, int(rng.integers(30, 96)))[top:, left:]


def _apply_stage(x: _Float, stage: DegradationStage, rng: np.random.Generator) -> _Float:
    if rng.random() < stage.blur:
        x = convolve(x, _draw_kernel(stage, rng))
    x = _resize_randomly(x, stage, rng)
    x = _add_noise(x, stage, rng)
    return compress_jpeg(to_bytes(x), round(rng.uniform(*stage.quality))).astype(np.float64)


def _draw_kernel(stage: DegradationStage, rng: np.random.Generator) -> _Float:
    size = _draw_kernel_size(rng, stage.largest)
    if rng.random() < stage.sinc:
        return sinc_kernel(rng.uniform(np.pi / 3, np.pi), size)
    kind = str(rng.choice(_KERNEL_KINDS, p=_KERNEL_PROBABILITIES))
    sigma = rng.uniform(*stage.sigma)
    cross_sigma = rng.uniform(*stage.sigma) if kind.endswith("aniso") else sigma
    plateau = kind.startswith("plateau")
    if plateau:
        shape = rng.uniform(1.0, 2.0)
    elif kind.startswith("generalised"):
        shape = rng.uniform(0.5, 4.0)
    else:
        shape = 1.0
    return blur_kernel(size, sigma, cross_sigma, rng.uniform(-np.pi, np.pi), shape, plateau=plateau)


def blur_kernel(
    size: int, sigma: float, cross_sigma: float, angle: float, shape: float = 1.0, *, plateau: bool = False
) -> _Float:
    """exp(-d^b / 2), or 1 / (1 + d^b) for a plateau, divided by its sum. d is the squared Mahalanobis distance.

    Args:
        size: number of rows and columns, odd.
        sigma: standard deviation along the first axis.
        cross_sigma: standard deviation along the second axis.
        angle: angle of the first axis.
        shape: b. With 1 the kernel is a Gaussian.
        plateau: True for a plateau.
    """
    rows, columns = np.mgrid[:size, :size] - size // 2
    along = columns * np.cos(angle) + rows * np.sin(angle)
    across = rows * np.cos(angle) - columns * np.sin(angle)
    d = ((along / sigma) ** 2 + (across / cross_sigma) ** 2) ** shape
    kernel: _Float = 1 / (1 + d) if plateau else np.exp(-d / 2)
    kernel /= kernel.sum()
    return kernel


def sinc_kernel(cutoff: float, size: int) -> _Float:
    """The ideal circular low-pass filter, cutoff J1(cutoff r) / (2 pi r), divided by its sum.

    Args:
        cutoff: cutoff frequency in radians per pixel, up to pi.
        size: number of rows and columns, odd.
    """
    from scipy.special import j1  # type: ignore[import-untyped]

    rows, columns = np.mgrid[:size, :size] - size // 2
    r = np.hypot(rows, columns)
    kernel: _Float = np.where(r > 0, cutoff * j1(cutoff * r) / (2 * np.pi * np.where(r > 0, r, 1)), 0.0)
    kernel[size // 2, size // 2] = cutoff**2 / (4 * np.pi)
    kernel /= kernel.sum()
    return kernel


def convolve(x: _Float, kernel: _Float) -> _Float:
    """Convolve each channel of an image (H, W, 3) with a kernel. The image is mirrored beyond its border."""
    # Not by SciPy: its import takes as long as a worker's round.
    padded = np.pad(x, [(side // 2, side // 2) for side in (*kernel.shape, 1)], mode="reflect")
    blurred = np.zeros(x.shape)
    for (top, left), weight in np.ndenumerate(kernel[::-1, ::-1]):
        blurred += weight * padded[top : top + x.shape[0], left : left + x.shape[1]]
    return blurred


def compress_jpeg(image: Image, quality: int) -> Image:
    """Compress an image as JPEG and decode it again."""
    stream = io.BytesIO()
    Pillow.fromarray(image).save(stream, "JPEG", quality=quality)
    with Pillow.open(stream) as compressed:
        return np.asarray(compressed.convert("RGB"))


def _resize_randomly(x: _Float, stage: DegradationStage, rng: np.random.Generator) -> _Float:
    low, high = stage.scales
    direction = rng.choice(3, p=stage.directions)
    scale = (rng.uniform(1.0, high), rng.uniform(low, 1.0), 1.0)[direction]
    return x if scale == 1.0 else resize(x, *(max(_MIN_SIDE, round(side * scale)) for side in x.shape[:2]))


def _add_noise(x: _Float, stage: DegradationStage, rng: np.random.Generator) -> _Float:
    shape = (*x.shape[:2], 1 if rng.random() < stage.grey else 3)
    if rng.random() < stage.gaussian:
        return x + rng.uniform(*stage.deviation) * rng.standard_normal(shape)
    source = np.clip(x, 0, 255) / 255
    source = source.mean(axis=2, keepdims=True) if shape[2] == 1 else source
    levels = 2.0 ** np.ceil(np.log2(len(np.unique(to_bytes(source * 255)))))
    noise: _Float = rng.poisson(source * levels) / levels - source
    noise *= 255 * rng.uniform(*stage.poisson)
    return x + noise


def _draw_kernel_size(rng: np.random.Generator, largest: int) -> int:
    """A random odd kernel size from 7 to `largest`."""
    return int(2 * rng.integers(3, largest // 2 + 1) + 1)
