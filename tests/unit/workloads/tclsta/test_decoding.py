"""A clip is decoded once, whoever needs its frames."""

import numpy as np
import pytest
from support.common import need
from support.decoding import count_decoded_frames, record_decoding
from support.gestures import draw_scene

from neuro_engine.geometry import Geometry
from neuro_engine.trace import Engine, EngineCount, Trace, weights_updated
from workloads.pretrained.stored_counts import read_counts
from workloads.readers import video_decoder
from workloads.readers.motion.actions import find_actions
from workloads.readers.motion.change import FRAME_FORMAT
from workloads.readers.videos import FrameFormat

need("av", "video")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("preset", "checks"),
    [
        ("fine-tuned", False),
        *(
            pytest.param(preset, preset == "loose", marks=pytest.mark.drill)
            for preset in ("fused", "loose", "pretrained")
        ),
    ],
)
def test_only_the_first_command_decodes_the_clips(tmp_path, preset, checks):
    frames, first, *later = count_decoded_frames(tmp_path, preset, checks=checks).values()
    assert 0 < first <= frames
    assert not any(later)


@pytest.mark.slow
@pytest.mark.parametrize(("ending", "scaled_bytes", "passes"), [("mp4", 10**6, 1), ("mp4", 0, 2), ("h264", 0, 3)])
def test_actions_are_read_from_held_frames_or_else_in_one_more_pass(
    tmp_path, monkeypatch, ending, scaled_bytes, passes
):
    from support.grey_videos import write_grey

    monkeypatch.setattr(video_decoder, "_KEPT_BYTES", 0)
    monkeypatch.setattr(video_decoder, "_HELD_DECODED_BYTES", 300_000)
    monkeypatch.setattr(video_decoder, "_HELD_SCALED_BYTES", scaled_bytes)
    frames, _ = draw_scene(["up", "down", "up"])
    write_grey(path := tmp_path / f"long.{ending}", frames)
    small = FrameFormat(24, colour=True)
    with record_decoding() as stamps, FRAME_FORMAT.open(path) as video:
        shared = video.open_in_format(small)
        found = {action: shared.read_spaced(0, *action).frames for action in find_actions(video, 1.0)}
    assert len(found) == 3
    assert len(frames) <= len(stamps) <= passes * len(frames)
    with small.open(path) as alone:
        assert all(np.array_equal(alone.read_spaced(0, *action).frames, found[action]) for action in found)


def test_stored_counts_equal_the_counted_ones(tmp_path):
    trace = Trace()
    trace.steps, trace.samples = 1, 2
    trace.describe("b", Geometry(3, 4, (5, 6), sources=("a",)))
    trace.record("b", Engine.UPDATE, weights_updated(7, 8) + EngineCount(step_ops=(2**60 + 1, 2)))
    np.save(path := tmp_path / "clip.npy", 0)
    for count in (lambda _: trace, None):
        assert vars(read_counts(path, "key", np.load, count)) == vars(trace)
    assert read_counts(tmp_path / "missing.npy", "key", np.load, None) is None
