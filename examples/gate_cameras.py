"""Plays cameras that watch gates: `python examples/gate_cameras.py scene.txt rtsp://127.0.0.1:8554/gate-1 ...`.

Each address, on an RTSP server, gets a drawn gate in changing light. The gates are open while the file has the word
`open`. Needs the extra `video`.
"""

import sys
import time
from pathlib import Path

import av
import numpy as np

WIDTH, HEIGHT, FRAMES_PER_S = 320, 180, 5


def draw_gate(camera: int, is_open: bool, rng: np.random.Generator) -> np.ndarray:
    """An RGB frame. Each camera has its own colours and distance of bars, and sways a little."""
    sky, ground = np.random.default_rng(camera).uniform((120, 150, 190), (190, 210, 255)), (90 + 10 * camera, 130, 70)
    frame = np.empty((HEIGHT, WIDTH, 3))
    frame[:80], frame[80:] = sky, ground
    frame[40:160, 44:60] = frame[40:160, 260:276] = (110, 70, 40)  # the posts
    if not is_open:
        frame[50:150, 66:256][:, np.arange(190) % (18 + 2 * camera) < 6] = frame[60:68, 60:260] = 30
    return (np.roll(frame, rng.integers(-12, 13), axis=1) * rng.uniform(0.5, 1)).astype(np.uint8)


if len(sys.argv) < 3:
    sys.exit("expected a file and RTSP addresses")
scene, rng, cameras = Path(sys.argv[1]), np.random.default_rng(0), []
for address in sys.argv[2:]:
    output = av.open(address, "w", format="rtsp", options={"rtsp_transport": "tcp"})
    stream = output.add_stream("libx264", FRAMES_PER_S, {"preset": "ultrafast", "tune": "zerolatency", "g": "5"})
    stream.width, stream.height = WIDTH, HEIGHT
    cameras.append((output, stream))
number, began_s = 0, time.monotonic()
while True:
    is_open = "open" in scene.read_text()
    for camera, (output, stream) in enumerate(cameras):
        frame = av.VideoFrame.from_ndarray(draw_gate(camera, is_open, rng), format="rgb24")
        frame.pts = number
        output.mux(stream.encode(frame))
    number += 1
    time.sleep(max(0, began_s + number / FRAMES_PER_S - time.monotonic()))
