"""Cameras that film moving digits: how a camera changes a clip, and how cameras differ.

Nothing here depends on the class of a clip or on the order of its frames, so both motions of a pair keep the same
frames.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from workloads.data.synthetic.actions import Pose, draw_digit, load_nines
from workloads.data.synthetic.moving_actions import Floats
from workloads.tclsta.settings import Settings

_CAMERA_STREAM = 104
_SQUARES = 4
"""Rows and columns of squares in a background."""


@dataclass(frozen=True, slots=True)
class Camera:
    """One camera."""

    pace: float
    """Speed of the digits, relative to a normal camera."""
    contrast: float
    """Brightness of the digits, relative to a normal camera."""
    background: Floats
    """The background, (S, S)."""
    noise: float
    """Standard deviation of additional noise. White is 1."""
    distractors: int
    """Number of digits without a class that cross a clip."""
    shake: int
    """Largest shift of a frame, in pixels."""
    drops: float
    """Fraction of the frames that are lost."""

    def record(self, clip: Floats, rng: np.random.Generator) -> Floats:
        """A clip (T, S, S) in [0, 1] as this camera records it."""
        frames = clip
        for _ in range(self.distractors):
            frames = np.maximum(frames, _draw_distractor(len(clip), clip.shape[1], rng))
        frames = self.background + np.float32(self.contrast) * frames
        if self.shake:
            shifts = rng.integers(-self.shake, self.shake, (len(clip), 2), endpoint=True)
            frames = np.stack([np.roll(frame, shift, (0, 1)) for frame, shift in zip(frames, shifts, strict=True)])
        if self.noise:
            frames = frames + np.float32(self.noise) * rng.standard_normal(clip.shape, dtype=np.float32)
        if self.drops:
            frames = frames * (rng.random((len(clip), 1, 1)) >= self.drops)
        clipped: Floats = np.clip(frames, 0, 1).astype(np.float32)
        return clipped


def create_cameras(settings: Settings, seed: int) -> list[Camera]:
    """The cameras of a task. If there is only one, it is a normal camera."""
    s = settings
    cameras = []
    for number in range(s.cameras):
        rng = np.random.default_rng([seed, _CAMERA_STREAM, number])
        pace, contrast, noise = (0.7, 0.5, 0.0) + rng.random(3) * (0.5, 0.5, 0.08)
        squares = rng.random((_SQUARES, _SQUARES), dtype=np.float32) * np.float32(0.4)
        if s.cameras == 1:
            pace = 1.0
            contrast = 1.0
            noise = 0.0
            squares = np.zeros_like(squares)
        place = np.arange(s.size) * _SQUARES // s.size
        background = squares[place][:, place]
        cameras.append(Camera(pace, contrast, background, s.noise + noise, s.distractors, s.shake, s.drops))
    return cameras


def _draw_distractor(frames: int, size: int, rng: np.random.Generator) -> Floats:
    """A nine with a quarter of the frame's side that moves in a straight line."""
    ends = rng.uniform(-0.5, 0.5, (2, 2, 1))
    x, y = (ends[0] + (ends[1] - ends[0]) * np.linspace(0, 1, frames)).astype(np.float32)
    return draw_digit(rng.choice(load_nines()), Pose(x, y, np.full(frames, 0.25, np.float32)), size)
