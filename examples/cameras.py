"""Plays three cameras: `python examples/cameras.py FOLDER left right` adds clips of digits that move so.

Each camera has a folder FOLDER/worker-N. FOLDER/up.avi is a clip that none of them has. Needs the extra `video`.
"""

import sys
from pathlib import Path

import av
import numpy as np

from workloads.data.synthetic.moving_actions import MOTIONS, MovingActions

CLIPS = 40  # of each camera and direction


def write_video(path: Path, clip: np.ndarray) -> None:
    """Write frames (T, S, S) in [0, 1]. The file gets its name when it is complete, so no worker reads half of it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    unfinished = path.with_suffix(".part")
    with av.open(str(unfinished), "w", format="avi") as video:
        stream = video.add_stream("ffv1", rate=10, width=clip.shape[2], height=clip.shape[1], pix_fmt="gray")
        for frame in (255 * clip).astype(np.uint8):
            video.mux(stream.encode(av.VideoFrame.from_ndarray(frame, format="gray")))
        video.mux(stream.encode())
    unfinished.rename(path)


if len(sys.argv) < 3 or not set(sys.argv[2:]) <= set(MOTIONS):
    sys.exit(f"expected a folder and some of {', '.join(MOTIONS)}")
folder = Path(sys.argv[1])
for camera in (1, 2, 3):
    for motion in sys.argv[2:]:
        numbers = range(MOTIONS.index(motion), CLIPS * len(MOTIONS), len(MOTIONS))
        for number, frames in zip(numbers, MovingActions(camera).clips("train", numbers), strict=True):
            write_video(folder / f"worker-{camera}" / motion / f"{camera}-{number}.avi", frames)
write_video(folder / "up.avi", MovingActions(0).clips("test", [MOTIONS.index("up")])[0])
