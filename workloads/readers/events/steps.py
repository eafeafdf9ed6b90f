"""Turns a recording into time steps that have equal numbers of events, so that speed and pauses do not matter.

A recording is read once, as a sample of its events. Each epoch varies the sample, and only then makes spikes of it.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from . import read_recording
from .common import Sensor
from .frames import Events, Floats

POLARITIES = 2
_CANDIDATES_PER_EVENT = 16
"""A sample is drawn from at most this many times its size, which bounds the work for a long recording."""
_HOT_QUANTILE = 0.99
"""No pixel counts more than this quantile of the active ones. A hot pixel can have most events of a quiet scene."""
_SPIKE_FRACTION = 0.75
"""A pixel fires above this fraction of the mean count of the pixels with events. That suits any sensor's size."""
_MAX_CUT, _MAX_ZOOM, _MAX_SHEAR, _MAX_SHIFT = 0.1, 0.08, 0.06, 0.04
"""Fractions of the events at each end, and of the frame's side."""


def sample_events(events: Events, sensor: Sensor, count: int) -> NDArray[np.float16]:
    """Draw `count` events, spread evenly over all events of a recording. A short recording repeats its events.

    Returns:
        (3, count) in the order of time: column, row, and 0 for ON or 1 for OFF. The middle of the sensor is 0, and its
        longer side is from -0.5 to 0.5.
    """
    rng, total = np.random.default_rng(0), len(events.time_us)
    most = _CANDIDATES_PER_EVENT * count
    chosen = np.arange(total) if total <= most else np.sort(rng.integers(total, size=most))
    chosen = chosen[np.argsort(events.time_us[chosen], kind="stable")]
    pixels = events.y[chosen] * sensor.columns + events.x[chosen]
    _, pixel, counts = np.unique(pixels, return_inverse=True, return_counts=True)
    ends = np.minimum(1, np.quantile(counts, _HOT_QUANTILE) / counts)[pixel].cumsum()
    chosen = chosen[np.searchsorted(ends[:-1], (np.arange(count) + rng.random(count)) * ends[-1] / count)]
    # Each event lies anywhere in its pixel. Otherwise frames of another size than the sensor would have stripes.
    column, row = (
        (place[chosen] + rng.random(count) - side / 2) / max(sensor)
        for place, side in ((events.x, sensor.columns), (events.y, sensor.rows))
    )
    return np.stack((column, row, ~events.on[chosen])).astype(np.float16)


def vary_sample(sample: Floats, rng: np.random.Generator) -> Floats:
    """Cut the ends off a sample, and zoom, shear and shift it a little.

    It is never mirrored or reversed, because left and right, or the direction of a circle, may be the class.
    """
    first, last = (rng.uniform(0, _MAX_CUT, 2) * sample.shape[1]).astype(int)
    varied = sample[:, first : sample.shape[1] - last].copy()
    matrix = np.eye(2) * (1 + rng.uniform(-_MAX_ZOOM, _MAX_ZOOM)) + rng.uniform(-_MAX_SHEAR, _MAX_SHEAR, (2, 2))
    varied[:2] = matrix.astype(np.float32) @ varied[:2] + rng.uniform(-_MAX_SHIFT, _MAX_SHIFT, (2, 1))
    return varied


def count_in_steps(sample: Floats, steps: int, size: int) -> NDArray[np.intp]:
    """Count the ON and OFF events in each pixel, (T, 2, S, S). Each step has an equal share of the sample."""
    count, padded = sample.shape[1], size + 2  # the margin takes the events that are outside the frame
    column, row = np.clip(sample[:2] * size + padded / 2, 0, padded - 1).astype(np.int32)
    plane = np.arange(count) * steps // count * POLARITIES + sample[2].astype(np.int32)
    counts = np.bincount((plane * padded + row) * padded + column, minlength=steps * POLARITIES * padded**2)
    return counts.reshape(steps, POLARITIES, padded, padded)[..., 1:-1, 1:-1]


def counts_to_spikes(counts: NDArray[np.intp]) -> NDArray[np.bool_]:
    """Whether each pixel has enough events for a spike."""
    spikes: NDArray[np.bool_] = counts > int(_SPIKE_FRACTION * counts.sum() / max(1, np.count_nonzero(counts)))
    return spikes


@dataclass(frozen=True, slots=True)
class EventSampler:
    """Reads a recording as a sample of `count` events. `sensor` is for files that do not contain its size."""

    count: int
    sensor: Sensor | None

    @classmethod
    def from_settings(cls, settings: Any) -> EventSampler:
        """The sampler of a task: one event for each pixel and time step."""
        return cls(settings.frames * settings.size**2, Sensor.parse(settings.sensor) if settings.sensor else None)

    @property
    def cache_key(self) -> str:
        return repr(self)

    def __call__(self, path: Path) -> NDArray[np.float16]:
        """The result of `sample_events`. Errors are as in `read_recording`."""
        return sample_events(*read_recording(path, self.sensor), self.count)
