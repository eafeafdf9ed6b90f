"""A 1080p recording of ten minutes, mostly still, gets a right timeline within 1 GB."""

import json
import subprocess
import sys

import numpy as np
import pytest
from support.common import need
from support.decoding import simulate_round, write_tiny_settings
from support.gestures import CLASSES, RATE, draw_gesture, draw_scene, draw_wall, to_bytes

av = need("av", "video")
pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

ROWS = 100
"""So many rows of the drawn frames have the shape of 1080p."""
LABELS = ["up", "down", "down", "up", "down"]
STILL_S = 59
PROGRAM = """
import json, re, sys, pathlib, neurofed
parts = neurofed.predict_timeline(sys.argv[1], run=pathlib.Path(sys.argv[2]))
found = [(part.label, part.start_s, part.end_s) for part in parts]
peak_kib = re.search(r"VmHWM:\\s*(\\d+)", pathlib.Path("/proc/self/status").read_text())[1]
print(json.dumps([found, 1024 * int(peak_kib)]))
"""


@pytest.fixture(scope="module")
def recording(tmp_path_factory):
    """The file, and the start and end of each gesture. Only its different parts are encoded."""
    from support.large_videos import FULL_HD, join_videos

    folder = tmp_path_factory.mktemp("recording")

    def record(name, frames):
        doubled = (av.VideoFrame.from_ndarray(frame[:ROWS], "gray") for frame in to_bytes(frames).repeat(2, 0))
        return FULL_HD._replace(megabits_per_s=3).record(folder / f"{name}.mp4", doubled)

    pause = [record("still", [draw_wall()] * RATE)] * STILL_S
    gestures = {label: record(label, draw_scene([label])[0]) for label in CLASSES}
    parts = [part for label in LABELS for part in (*pause, gestures[label], *pause)]
    frames, (in_scene_s,) = draw_scene(["up"])
    starts_s = STILL_S + np.arange(len(LABELS)) * (2 * STILL_S + len(frames) / RATE)
    return join_videos(folder / "long.mp4", parts), np.add.outer(starts_s, in_scene_s)


@pytest.mark.parametrize("preset", ["fused", "loose"])
def test_a_long_still_recording_gets_a_right_timeline_within_a_gigabyte(recording, tmp_path, preset):
    from support.grey_videos import write_grey

    rng = np.random.default_rng(0)
    for owner in ("worker-0", "worker-1", "test"):
        for label in CLASSES:
            for take in range(4):
                gesture = draw_gesture(label, *rng.integers((60, 10), (100, 16)))
                write_grey(tmp_path / "parts" / owner / label / f"{take}.mp4", gesture[:, :ROWS])
    simulate_round(tmp_path / "run", tmp_path / "parts", preset, write_tiny_settings(tmp_path, preset))
    video, ranges_s = recording
    found, peak_bytes = json.loads(subprocess.check_output([sys.executable, "-c", PROGRAM, video, tmp_path / "run"]))
    print(f"{preset}: {peak_bytes / 1e6:.0f} MB, {found}")
    assert [label for label, *_ in found] == LABELS
    np.testing.assert_allclose([times_s for _, *times_s in found], ranges_s, atol=0.25)
    assert peak_bytes < 1e9
