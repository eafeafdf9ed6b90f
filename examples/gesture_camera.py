"""A mock camera that shows the clips of a folder in random order, with a pause after each, as Motion JPEG over HTTP.

    python examples/gesture_camera.py FOLDER PORT

It has 640x480 pixels, 15 frames a second and some noise. It prints the name of each clip when that begins.
"""

import contextlib
import sys
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import av
import cv2
import numpy as np

from workloads.data.videos import is_video

WIDTH, HEIGHT, FRAMES_PER_S = 640, 480, 15
PAUSE_S = 2
NOISE_LEVELS = 8


def play(files: list[Path], rng: np.random.Generator) -> Iterator[np.ndarray]:
    """Frames without an end. During a pause, the last frame of a clip stays."""
    while True:
        file = files[rng.integers(len(files))]
        print(f"{time.strftime('%H:%M:%S')} showing {file}", flush=True)
        shown = 0
        with av.open(str(file)) as video:
            rate = video.streams.video[0].guessed_rate or FRAMES_PER_S
            for number, frame in enumerate(video.decode(video=0), 1):
                pixels = cv2.resize(frame.to_ndarray(format="bgr24"), (WIDTH, HEIGHT))
                while shown / FRAMES_PER_S < number / rate:
                    shown += 1
                    yield pixels
        yield from [pixels] * (PAUSE_S * FRAMES_PER_S)


class Camera(BaseHTTPRequestHandler):
    """Each caller gets the same clips."""

    def do_GET(self) -> None:
        """Send frames until the caller leaves."""
        self.send_response(200)
        self.send_header("Content-Type", "multipart/x-mixed-replace; boundary=frame")
        self.end_headers()
        rng = np.random.default_rng(0)
        noise = rng.integers(NOISE_LEVELS, size=(7, HEIGHT, WIDTH, 3), dtype=np.uint8)
        began_s = time.monotonic()
        with contextlib.suppress(ConnectionError):
            for number, pixels in enumerate(play(clips, rng)):
                _, jpeg = cv2.imencode(".jpg", cv2.add(pixels, noise[number % len(noise)]))
                time.sleep(max(0, began_s + number / FRAMES_PER_S - time.monotonic()))
                self.wfile.write(b"--frame\r\nContent-Type: image/jpeg\r\n\r\n%b\r\n" % jpeg.tobytes())


if len(sys.argv) != 3 or not sys.argv[2].isdecimal():
    sys.exit("expected a folder and a port")
clips = sorted(filter(is_video, Path(sys.argv[1]).rglob("*")))
if not clips:
    sys.exit(f"{sys.argv[1]} has no videos")
cv2.setNumThreads(1)
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Camera).serve_forever()
