"""What moves before a camera, and when."""

import io
from fractions import Fraction

import numpy as np
import pytest
from support.common import need
from support.gestures import FRAMES, RATE, draw_gesture, draw_scene, draw_wall, to_bytes

from neurofed.scoring.actions import Action, ActionScores, count_right
from workloads.data.camera.action_clips import ActionBuffer
from workloads.data.camera.connection import LiveFrame
from workloads.readers.motion.actions import ActionFinder, find_actions
from workloads.readers.motion.change import FRAME_FORMAT, ChangeMeter

DISTURBANCES = {
    "none": lambda frame, rng: frame,
    "noise": lambda frame, rng: frame + rng.normal(0, 8, frame.shape),
    "shake": lambda frame, rng: np.roll(frame, rng.integers(-2, 3, 2), (0, 1)),
    "flicker": lambda frame, rng: frame * rng.uniform(0.8, 1.1) + rng.uniform(-10, 10),
    "a lamp at one side": lambda frame, rng: frame * np.linspace(1, rng.uniform(0.7, 1), frame.shape[1]),
}


def find(frames, rate=RATE, clip_s=1.0):
    finder = ActionFinder(clip_s)
    found = [action for n, frame in enumerate(to_bytes(frames)) for action in finder.add(frame, n / rate)]
    return found + finder.finish()


@pytest.mark.slow
@pytest.mark.parametrize("name", DISTURBANCES)
def test_each_action_is_found_once_and_nothing_else(name):
    frames, ranges = draw_scene(["up", "up"], pause_frames=8)  # the hand jumps back between them
    rng = np.random.default_rng(0)
    np.testing.assert_allclose(find([DISTURBANCES[name](frame, rng) for frame in frames]), ranges, atol=0.15)


@pytest.mark.slow
@pytest.mark.parametrize("rate", [5, 7.5, 25, 60])
def test_actions_are_found_at_any_frame_rate(rate):
    frames, ranges = draw_scene(["up", "down"])
    shown = np.arange(0, len(frames), RATE / rate).astype(int)
    np.testing.assert_allclose(find(frames[shown], rate), ranges, atol=0.25)


@pytest.mark.slow
@pytest.mark.parametrize(("action_s", "contrast"), [(0.5, 1), (6, 1), (30, 1), (1, 0.06), (12, 0.25)])
def test_actions_are_found_at_the_pace_of_the_clips_and_at_low_contrast(action_s, contrast):
    frames, ranges = draw_scene(["up", "down"])
    slowness, finder, found = action_s * RATE / FRAMES, ActionFinder(action_s), []
    for number in range(int((len(frames) - 1) * slowness)):
        if finder.takes(number / RATE):
            index, share = divmod(number / slowness, 1)
            frame = (1 - share) * frames[int(index)] + share * frames[int(index) + 1]
            found += finder.add(to_bytes(draw_wall() + contrast * (frame - draw_wall())), number / RATE)
    np.testing.assert_allclose(found + finder.finish(), slowness * np.array(ranges), atol=0.2 * action_s)


def add_stamp(frames):
    cv2 = need("cv2", "video")
    frames = to_bytes(frames)
    for number, frame in enumerate(frames):
        cv2.putText(frame, f"12:00:{7 + number // RATE:02}", (4, 14), cv2.FONT_HERSHEY_PLAIN, 1, 255)
    return frames


def add_logo(frames):
    frames = frames.copy()
    frames[:, 108:120, 140:168] = 250
    return frames


def shake(frames):
    rng = np.random.default_rng(0)
    return np.stack([DISTURBANCES["shake"](frame, rng) for frame in frames])


@pytest.mark.slow
@pytest.mark.parametrize(
    "record",
    [
        pytest.param(add_stamp, id="a time stamp"),
        pytest.param(lambda frames: add_logo(shake(frames)), id="a logo"),
        pytest.param(lambda frames: np.pad(shake(frames)[:, 14:-14], ((0, 0), (14, 14), (0, 0))), id="narrow bars"),
        pytest.param(lambda frames: np.pad(shake(frames)[..., 50:-50], ((0, 0), (0, 0), (50, 50))), id="wide bars"),
    ],
)
def test_fixed_parts_of_the_picture_are_no_movement(record):
    frames, ranges = draw_scene(["up", "down"], 2 * RATE)
    frames = to_bytes(record(frames))
    np.testing.assert_allclose(find(frames), ranges, atol=0.15)
    changes = ChangeMeter().measure_clip(frames, np.arange(len(frames)) / RATE).sum(0)
    assert changes[20:100, 76:100].sum() > 0.95 * changes.sum()


def find_in_file(path, frames, numbers):
    """Each frame is shown from the time `number / RATE` on."""
    av = need("av", "video")
    with av.open(str(path), "w") as file:
        stream = file.add_stream("ffv1", RATE)
        stream.height, stream.width = frames[0].shape
        for pixels, number in zip(to_bytes(frames), numbers, strict=True):
            frame = av.VideoFrame.from_ndarray(pixels, "gray")
            frame.pts, frame.time_base = number, Fraction(1, RATE)
            file.mux(stream.encode(frame))
        file.mux(stream.encode())
    with FRAME_FORMAT.open(path) as video:
        return list(find_actions(video, 1.0))


@pytest.mark.slow
@pytest.mark.parametrize("pause_frames", [8, 10 * RATE])
def test_a_pause_without_stored_frames_separates_actions(tmp_path, pause_frames):
    frames, ranges = draw_scene(["up", "down"], pause_frames)
    numbers = [0, *(n for n in range(1, len(frames)) if (frames[n] != frames[n - 1]).any())]
    np.testing.assert_allclose(find_in_file(tmp_path / "a.mkv", frames[numbers], numbers), ranges, atol=0.15)


@pytest.mark.slow
@pytest.mark.parametrize("repeats", [3, 4])
def test_actions_are_found_in_a_file_that_repeats_each_frame(tmp_path, repeats):
    frames, ranges = draw_scene(["up", "down"])
    frames = frames[::repeats].repeat(repeats, 0)
    np.testing.assert_allclose(find_in_file(tmp_path / "a.mkv", frames, range(len(frames))), ranges, atol=0.35)


@pytest.mark.slow
def test_movement_without_a_pause_gets_adjacent_windows():
    windows = find(np.concatenate([draw_gesture("up"), draw_gesture("down")] * 2))
    np.testing.assert_allclose(np.diff(windows), np.ones((4, 1)))
    assert [window.start_s for window in windows[1:]] == [window.end_s for window in windows[:-1]]


@pytest.mark.slow
def test_a_short_hold_does_not_divide_a_gesture():
    up = draw_gesture("up")
    assert len(find([*up, *[up[-1]] * 8, *up[::-1]], clip_s=3.0)) == 1


def test_a_patterned_hand_before_a_plain_wall_is_not_taken_for_shake():
    frames = np.full((20, 128, 176), 200.0)
    for step, frame in enumerate(frames):
        frame[30:90, 5 * step :][:, :60] = draw_wall()[:60, :60]
    meter = ChangeMeter()
    changed = [np.count_nonzero(meter.measure(frame) > 20) for frame in to_bytes(frames)]
    assert min(changed[3:]) > 500


@pytest.mark.parametrize("shape", [(1, 176), (176, 3), (20, 176)])
def test_narrow_frames_are_compared(shape):
    need("cv2", "video")
    meter = ChangeMeter()
    for frame in np.random.default_rng(0).integers(256, size=(3, *shape), dtype=np.uint8):
        assert meter.measure(frame).shape == shape


@pytest.mark.slow
def test_a_camera_gives_one_clip_for_each_action_also_if_it_breaks_off():
    av = need("av", "video")
    frames, _ = draw_scene(["up", "down"])
    buffer = ActionBuffer(1.0)
    for number, pixels in enumerate(to_bytes(frames[:-RATE])):
        frame = av.VideoFrame.from_ndarray(pixels, "gray")
        frame.pts, frame.time_base = number, Fraction(1, RATE)
        buffer.add(LiveFrame(frame, float(number)))
    first = buffer.take(0)
    assert buffer.take(0) is None
    buffer.clear()
    for clip in (first, buffer.take(0)):
        with av.open(io.BytesIO(clip.content)) as video:
            assert len(list(video.decode(video=0))) == FRAMES - 1
        assert clip.action_s == pytest.approx((FRAMES - 2) / RATE)


def test_a_right_action_has_the_class_and_half_overlap_and_counts_once():
    labelled = [Action(0, 2, "a"), Action(4, 6, "a"), Action(8, 10, "a")]
    found = [Action(0, 1, "a"), Action(1, 2, "a"), Action(4, 6, "b"), Action(9, 11, "a")]
    scores = ActionScores(3, 4, count_right(found, labelled))
    assert (scores.precision, scores.recall, scores.f1) == pytest.approx((1 / 4, 1 / 3, 2 / 7))
