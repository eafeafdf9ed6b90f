"""What a board's camera costs while nothing happens, and whether it then misses a change."""

from __future__ import annotations

import contextlib
import io
import itertools
import statistics
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest import mock

import numpy as np
from PIL import Image
from support.cameras import iter_attempts

from benchmarks.support.ledger import Row
from worker.camera import BoardCamera
from worker.serving.model import ServedModel
from workloads.data.camera.address import parse_address
from workloads.data.camera.snapshots import IMAGE_ENDING, CameraFile
from workloads.data.camera.stillness import MAX_AGE_S, StillScene

_SIZE = (640, 480)
_FRAMES_PER_S = 10
_NOISE_LEVELS = 4
_LOOP_FRAMES = 23
_OBJECT_PIXELS = 32
_CHANGES = 50


def measure_still_scene(state_dir: Path, photos: Sequence[Path], seed: int) -> Row:
    """The CPU time with the model in `state_dir`, with and without the skipping of frames, in turns."""
    rng = np.random.default_rng(seed)
    scenes = [Image.open(photos[n]).convert("RGB").resize(_SIZE) for n in rng.permutation(len(photos))[: _CHANGES + 1]]
    model = ServedModel(state_dir)
    data = model.find().data
    ours, every_frame = [], []
    with _serve_stream([_film(scenes[0], rng).content for _ in range(_LOOP_FRAMES)]) as address:
        for _ in range(2):
            ours.append(_measure_cores(address, model, data))
            with mock.patch("worker.camera.StillScene", return_value=None), mock.patch("worker.camera._IMAGE_GAP_S", 0):
                every_frame.append(_measure_cores(address, model, data))
    return {
        "cores": statistics.mean(ours),
        "cores_without_skipping": statistics.mean(every_frame),
        "cpu_ratio": sum(ours) / sum(every_frame),
        "missed_changes": sum(_misses_object(scene, other, rng) for scene, other in itertools.pairwise(scenes)),
    }


def _measure_cores(address: str, model: ServedModel, data: str) -> float:
    """The time is long enough for one repeated answer of the network. It includes the thread that sends the stream."""
    with (
        tempfile.TemporaryDirectory() as folder,
        BoardCamera(parse_address(address), model, data, Path(folder), Path(folder), bool) as camera,
    ):
        next(_ for _ in iter_attempts("an answer") if camera.newest and camera.newest.prediction)
        time.sleep(3)
        began_s = time.process_time()
        time.sleep(MAX_AGE_S)
        return (time.process_time() - began_s) / MAX_AGE_S


def _misses_object(scene: Image.Image, other: Image.Image, rng: np.random.Generator) -> bool:
    changed = scene.copy()
    left, top = (int(rng.integers(side - _OBJECT_PIXELS)) for side in _SIZE)
    changed.paste(other.resize((_OBJECT_PIXELS, _OBJECT_PIXELS)), (left, top))
    return StillScene(_film(scene, rng)).is_shown_by(_film(changed, rng))


def _film(scene: Image.Image, rng: np.random.Generator) -> CameraFile:
    pixels = rng.normal(np.asarray(scene), _NOISE_LEVELS).clip(0, 255).astype(np.uint8)
    jpeg = io.BytesIO()
    Image.fromarray(pixels).save(jpeg, "JPEG", quality=85)
    return CameraFile(jpeg.getvalue(), IMAGE_ENDING, 0.0)


@contextlib.contextmanager
def _serve_stream(images: Sequence[bytes]) -> Iterator[str]:
    class Stream(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response_only(200)
            self.send_header("Content-Type", "multipart/x-mixed-replace; boundary=frame")
            self.end_headers()
            with contextlib.suppress(OSError):
                for image in itertools.cycle(images):
                    self.wfile.write(b"--frame\r\nContent-Type: image/jpeg\r\n\r\n%b\r\n" % image)
                    time.sleep(1 / _FRAMES_PER_S)

    with ThreadingHTTPServer(("127.0.0.1", 0), Stream) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/"
        finally:
            server.shutdown()
