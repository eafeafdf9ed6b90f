"""Simulates what a real camera does to the clips of MSR Action3D, whose background is black.

Training shares nothing with these functions: it varies maps of change, and never sees a photo or a walking person.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import av
import cv2
import numpy as np
from support.grey_videos import RATE, write_grey

from workloads.readers.events.frames import Floats

_FADE_FRAMES = 12
_PERSON_LEVEL = 40
"""Brighter pixels belong to the person."""


class Scenery(NamedTuple):
    """Videos for backgrounds, clips of jogging people, clips of any gesture, and random numbers."""

    backgrounds: Sequence[Path]
    joggers: Sequence[Path]
    gestures: Sequence[Path]
    rng: np.random.Generator

    def draw(self, files: Sequence[Path]) -> Path:
        """One of the files."""
        return files[int(self.rng.integers(len(files)))]


def read_grey(path: Path, most: int = 1000) -> Floats:
    """The first frames of a file (T, H, W), from 0 to 255."""
    scaler = av.video.reformatter.VideoReformatter()
    with av.open(str(path)) as file:
        frames = zip(range(most), file.decode(video=0), strict=False)
        return np.array([scaler.reformat(frame, format="gray").to_ndarray() for _, frame in frames], np.float32)


def add_noise(clip: Floats, scenery: Scenery) -> Floats:
    """Gaussian noise of six grey levels."""
    return clip + 6 * scenery.rng.standard_normal(clip.shape, np.float32)


def add_background(clip: Floats, scenery: Scenery) -> Floats:
    """A still frame of a real video behind the person."""
    photo = cv2.resize(read_grey(scenery.draw(scenery.backgrounds), _FADE_FRAMES)[-1], clip.shape[:0:-1])
    return np.where(clip > _PERSON_LEVEL, clip, photo)


def shake(clip: Floats, scenery: Scenery) -> Floats:
    """Each frame is shifted by up to two pixels each way, and turned by up to half a degree."""
    height, width = clip.shape[1:]
    frames = []
    for frame in clip:
        transform = cv2.getRotationMatrix2D((width / 2, height / 2), scenery.rng.uniform(-0.5, 0.5), 1)
        transform[:, 2] = transform[:, 2] + scenery.rng.uniform(-2, 2, 2)
        frames.append(cv2.warpAffine(frame, transform, (width, height), borderMode=cv2.BORDER_REFLECT))
    return np.array(frames, np.float32)


def change_light(clip: Floats, scenery: Scenery) -> Floats:
    """The light swells by 25 % and flickers by 3 %, and a lamp is switched on that brightens one place by 30 %."""
    rng = scenery.rng
    steps, rows, columns = np.ogrid[: len(clip), : clip.shape[1], : clip.shape[2]]
    swell = 0.25 * np.sin(rng.uniform(1, 4) * steps / RATE + rng.uniform(0, 2 * np.pi))
    distance = np.hypot(rows / rows.size - rng.random(), columns / columns.size - rng.random())
    lamp = 0.3 * np.exp(-2 * distance**2) * (steps > rng.integers(len(clip)))
    return np.asarray(0.8 * clip * (1 + swell + rng.normal(0, 0.03, steps.shape) + lamp), np.float32)


def add_passer_by(clip: Floats, scenery: Scenery) -> Floats:
    """Somebody jogs through the scene, behind the person, in 2 to 5 s. They meet at any time of the clip."""
    rng = scenery.rng
    height, width = clip.shape[1:]
    jogger = read_grey(scenery.draw(scenery.joggers))
    scale = rng.uniform(0.7, 1.0)
    speed = rng.choice((-1, 1)) * width / (RATE * rng.uniform(2, 5))
    meeting = rng.uniform(0, len(clip))
    frames = []
    for step in range(len(clip)):
        transform = cv2.getRotationMatrix2D((width / 2, height / 2), 0, scale)
        transform[0, 2] += speed * (step - meeting)
        frames.append(0.8 * cv2.warpAffine(jogger[step % len(jogger)], transform, (width, height)))
    return np.where(clip > _PERSON_LEVEL, clip, np.array(frames, np.float32))


def add_bystander(clip: Floats, scenery: Scenery) -> Floats:
    """A second person makes another gesture, a third of the frame to the side."""
    other = np.resize(read_grey(scenery.draw(scenery.gestures)), clip.shape)
    return np.where(clip > _PERSON_LEVEL, clip, np.roll(other, scenery.rng.choice((-55, 55)), 2))


def resample(clip: Floats, rate: int) -> Floats:
    """The clip at another frame rate. A lower one drops frames, and a higher one blends them."""
    steps = np.arange(0, len(clip) - 1, RATE / rate)
    if rate < RATE:
        return np.asarray(clip[steps.round().astype(int)], np.float32)
    shares = (steps % 1).astype(np.float32)[:, None, None]
    return np.asarray((1 - shares) * clip[steps.astype(int)] + shares * clip[steps.astype(int) + 1], np.float32)


def join_clips(files: Sequence[Path], target: Path, scenery: Scenery, slowness: int = 1) -> list[tuple[float, float]]:
    """Write clips as one noisy video, in which the person rests after each. Returns their times.

    A rest lasts 0.5 to 3 s, times `slowness`.
    """
    ranges = []

    def iter_frames() -> Iterator[Floats]:
        start = 0
        for file in files:
            clip = read_grey(file)
            ranges.append((start / RATE, (start + len(clip)) / RATE))
            pause = clip[-1:].repeat(round(slowness * RATE * scenery.rng.uniform(0.5, 3)), 0)
            start += len(clip) + len(pause)
            yield from add_noise(np.concatenate([clip, pause]), scenery)

    write_grey(target, iter_frames())
    return ranges


class Disturbance(NamedTuple):
    """The steps that make a disturbed clip, the most accuracy that it may cost, and its frame rate."""

    steps: Sequence[Callable[[Floats, Scenery], Floats]]
    most_loss: float
    rate: int = RATE

    def write(self, source: Path, target: Path, scenery: Scenery) -> None:
        """Write the disturbed copy of a clip."""
        clip = read_grey(source)
        for step in self.steps:
            clip = step(clip, scenery)
        write_grey(target, clip if self.rate == RATE else resample(clip, self.rate), self.rate)


DISTURBANCES = {
    "noise": Disturbance([add_noise], 0.05),
    "background": Disturbance([add_background], 0.05),
    "changing light": Disturbance([change_light], 0.05),
    "changing light, before a background": Disturbance([add_background, change_light], 0.05),
    "8 frames a second": Disturbance([], 0.05, rate=8),
    "25 frames a second": Disturbance([], 0.05, rate=25),
    "shake": Disturbance([shake], 0.1),
    "shake, before a background": Disturbance([add_background, shake], 0.1),
    "passer-by": Disturbance([add_passer_by], 0.1),
    "bystander": Disturbance([add_bystander], 0.1),
}
