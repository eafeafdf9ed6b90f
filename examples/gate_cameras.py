"""Plays cameras that watch gates: `python examples/gate_cameras.py scene.txt 8554`.

http://127.0.0.1:8554/1, /2 and so on each send Motion JPEG of a drawn gate, which opens and closes. It is night while
the file has the word `night`.
"""

import contextlib
import io
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import numpy as np
from PIL import Image

WIDTH, HEIGHT, FRAMES_PER_S, OPEN_S = 320, 180, 3, 2


def draw_gate(camera: int, is_open: bool, is_night: bool, rng: np.random.Generator) -> np.ndarray:
    """An RGB frame. Each camera has its own colours and distance of bars, and sways a little."""
    sky, ground = np.random.default_rng(camera).uniform((120, 150, 190), (190, 210, 255)), (90 + 10 * camera, 130, 70)
    frame = np.empty((HEIGHT, WIDTH, 3))
    frame[:80], frame[80:] = sky, ground
    frame[40:160, 44:60] = frame[40:160, 260:276] = (110, 70, 40)  # the posts
    if not is_open:
        frame[50:150, 66:256][:, np.arange(190) % (18 + 2 * camera) < 6] = frame[60:68, 60:260] = 30
    frame = np.roll(frame, rng.integers(-20, 21, 2), axis=(0, 1)) * rng.uniform(0.6, 1)
    if is_night:  # an infrared lamp: grey, dark corners, and noise
        y, x = np.ogrid[-1 : 1 : HEIGHT * 1j, -1 : 1 : WIDTH * 1j]
        grey = frame.mean(axis=2) * (0.8 - 0.35 * (x**2 + y**2)) + rng.normal(0, 5, (HEIGHT, WIDTH))
        frame = np.dstack([grey] * 3)
    return frame.clip(0, 255).astype(np.uint8)


class Camera(BaseHTTPRequestHandler):
    """The camera whose number is the path."""

    def do_GET(self) -> None:
        """Send frames until the caller leaves."""
        if len(self.path) != 2 or not self.path[1].isdecimal():
            self.send_error(404)
            return
        self.send_response(200)
        self.send_header("Content-Type", "multipart/x-mixed-replace; boundary=frame")
        self.end_headers()
        rng = np.random.default_rng()
        with contextlib.suppress(ConnectionError):
            while True:
                is_open, is_night = time.time() // OPEN_S % 2 == 0, "night" in Path(sys.argv[1]).read_text()
                Image.fromarray(draw_gate(int(self.path[1]), is_open, is_night, rng)).save(jpeg := io.BytesIO(), "JPEG")
                self.wfile.write(b"--frame\r\nContent-Type: image/jpeg\r\n\r\n%b\r\n" % jpeg.getvalue())
                time.sleep(1 / FRAMES_PER_S)


if __name__ == "__main__":
    if len(sys.argv) != 3 or not sys.argv[2].isdecimal():
        sys.exit("expected a file and a port")
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Camera).serve_forever()
