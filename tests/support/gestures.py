"""Drawn gestures: a hand before a patterned wall moves up or down."""

import numpy as np

from support.common import need

CLASSES, RATE, FRAMES = ("down", "up"), 15, 16


def draw_wall():
    cv2 = need("cv2", "video")
    return cv2.resize(np.random.default_rng(0).uniform(20, 140, (16, 22)).astype(np.float32), (176, 128))


def draw_gesture(label, left=82, side=12):
    """Frames (FRAMES, 128, 176) in grey levels."""
    frames = np.stack([draw_wall()] * FRAMES)
    for step, frame in enumerate(frames):
        frame[24 + 4 * step :][:side, left : left + side] = 230
    return frames if label == "down" else frames[::-1]


def draw_scene(labels, pause_frames=RATE):
    """Gestures with a pause before each and after the last, and the start and end of each in seconds."""
    frames, ranges = [], []
    for label in labels:
        gesture = draw_gesture(label)
        frames += [gesture[0]] * pause_frames
        ranges.append((len(frames) / RATE, (len(frames) + FRAMES) / RATE))
        frames += [*gesture, *[gesture[-1]] * 4]
    return np.stack(frames + frames[-1:] * pause_frames), ranges


def add_walker(frames):
    """Something tall crosses the frames, behind the hand."""
    frames = frames.copy()
    for step, frame in enumerate(frames):
        place = frame[20:110, 10 * step : 10 * step + 18]
        place[place < 230] = 180
    return frames


def to_bytes(frames):
    return np.clip(frames, 0, 255).astype(np.uint8)
