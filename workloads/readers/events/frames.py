"""Turns frames into events, and event recordings into frames: the inputs (T, B, 3, S, S) of both streams.

Channel 0 is the input of the static stream: a frame with values in [0, 1]. Channels 1 and 2 are the input of the motion
stream: ON and OFF events as spikes. The motion stream therefore needs no multiplications.
"""

from __future__ import annotations

import math
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

Floats = NDArray[np.float32]
Integers = NDArray[np.int64]

_DARK_OFFSET = 0.1
"""Added to intensities before the logarithm, like the dark current of a sensor: it hides contrast in dark areas."""
_FULL_COUNT = 4.0
"""Number of events per pixel and frame that gives full brightness."""
_CHUNK_EVENTS = 1 << 20
"""Number of events that are counted at once. It limits the memory for long recordings."""
_SPIKE_FRACTION = 1 / 16
"""Number of events of one polarity that make a spike, per sensor pixel in a pixel of the frame."""


class Events(NamedTuple):
    """Events of an event camera, with N values in each field, in the order of the file."""

    x: Integers
    """Column, from 0."""
    y: Integers
    """Row, from 0."""
    on: NDArray[np.bool_]
    """True if the pixel became brighter."""
    time_us: Integers
    """Time in microseconds."""

    def between(self, start_us: int, end_us: int) -> Events:
        """The events from `start_us` up to, but not including, `end_us`."""
        return self.where((self.time_us >= start_us) & (self.time_us < end_us))

    def where(self, mask: NDArray[np.bool_]) -> Events:
        """The chosen events."""
        return Events(self.x[mask], self.y[mask], self.on[mask], self.time_us[mask])


def emulate_events(frames: Floats, threshold: float) -> Floats:
    """ON and OFF events of an emulated event camera: the log-intensity changed by the threshold between two frames.

    The camera compares each pixel once per frame. The first frame has no events.

    Args:
        frames: (T, B, S, S) intensities in [0, 1].
        threshold: change of the log-intensity in nats, above 0.

    Returns:
        (T, B, 2, S, S) of 0.0 and 1.0: ON, then OFF.
    """
    change = np.diff(np.log(frames + np.float32(_DARK_OFFSET)), axis=0)
    events = np.zeros((*frames.shape[:2], 2, *frames.shape[2:]), dtype=np.float32)
    events[1:, :, 0] = change >= threshold
    events[1:, :, 1] = change <= -threshold
    return events


def clips_to_inputs(clips: Floats, threshold: float) -> Floats:
    """Turn clips (B, T, S, S) in [0, 1] into inputs (T, B, 3, S, S)."""
    frames = np.ascontiguousarray(clips.swapaxes(0, 1))
    return np.concatenate((frames[:, :, None], emulate_events(frames, threshold)), axis=2)


def events_to_input(events: Events, frames: int, sensor: int, size: int) -> Floats:
    """Turn a recording into frames of equal duration.

    The motion stream gets the places where events of each polarity happened. The static stream gets the number of
    events, because an event camera has no frames, and the number of events shows edges.

    Args:
        events: a recording. Its time is from its first to its last event.
        frames: number of frames, T.
        sensor: rows and columns of the sensor, in pixels.
        size: rows and columns S of a frame, at most `sensor`. Several sensor pixels may share a pixel of the frame.

    Returns:
        (T, 3, S, S).
    """
    places = np.arange(sensor) * size // sensor
    return _counts_to_input(_count_events(events, frames, size, places, places), 1)


def recording_to_input(events: Events, frames: int, rows: int, columns: int, size: int) -> Floats:
    """As `events_to_input`, for a sensor of any shape. The recording is scaled to fit into the middle of a frame.

    If many sensor pixels share a pixel of the frame, a sixteenth of them must have an event to make a spike. Otherwise
    noise alone would fill the frames of a large sensor.

    Args:
        events: a recording.
        frames: number of frames, T.
        rows: rows of the sensor, in pixels.
        columns: columns of the sensor, in pixels.
        size: rows and columns S of a frame.

    Returns:
        (T, 3, S, S).
    """
    longest = max(rows, columns, size)
    row_at, column_at = (np.arange(side) * size // longest for side in (rows, columns))
    row_at += (size - 1 - row_at[-1]) // 2
    column_at += (size - 1 - column_at[-1]) // 2
    return _counts_to_input(
        _count_events(events, frames, size, row_at, column_at), max(1, round((longest / size) ** 2 * _SPIKE_FRACTION))
    )


def _count_events(events: Events, frames: int, size: int, row_at: Integers, column_at: Integers) -> Floats:
    """Count the ON and OFF events in each pixel of the frames, (T, 2, S, S).

    `row_at` and `column_at` have the frame's row or column for each one of the sensor.
    """
    shape = (frames, 2, size, size)
    counts = np.zeros(math.prod(shape), dtype=np.int64)
    if len(events.time_us):
        start_us, end_us = int(events.time_us.min()), int(events.time_us.max()) + 1
    for start in range(0, len(events.time_us), _CHUNK_EVENTS):
        x, y, on, time_us = (column[start : start + _CHUNK_EVENTS] for column in events)
        frame = (time_us - start_us) * frames // (end_us - start_us)
        places = np.ravel_multi_index((frame, np.where(on, 0, 1), row_at[y], column_at[x]), shape)
        counts += np.bincount(places, minlength=len(counts))
    return counts.reshape(shape).astype(np.float32)


def _counts_to_input(counts: Floats, events_per_spike: int) -> Floats:
    """Turn event counts (T, 2, S, S) into the input of both streams (T, 3, S, S).

    Args:
        counts: numbers of ON and OFF events.
        events_per_spike: number of events that make a spike. Four times as many give full brightness.
    """
    brightness = np.minimum(counts.sum(1, keepdims=True) / np.float32(_FULL_COUNT * events_per_spike), 1)
    return np.concatenate((brightness, counts >= events_per_spike), axis=1, dtype=np.float32)
