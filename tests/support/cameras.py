"""A real RTSP server on the loopback interface, and a camera that sends frames to it. Both need `mediamtx`."""

from __future__ import annotations

import contextlib
import json
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Self

import numpy as np
from numpy.typing import NDArray

from support.testbed.processes import LEASH, free_port
from workloads.readers.video_stream import import_av

Frame = NDArray[np.uint8]
"""RGB, (H, W, 3)."""
_PATIENCE_S = 60.0
_TIME_BITS = 32
_TIME_ROWS = 8


class RtspServer:
    """Context manager: mediamtx on a free port. With a `password`, readers must give it as the user `viewer`."""

    def __init__(self, folder: Path, password: str = "") -> None:
        self.port, self._config = free_port(), folder / "mediamtx.yml"
        reader = {"user": "viewer", "pass": password} if password else {"user": "any"}
        config = {
            "logLevel": "error",
            "rtspAddress": f"127.0.0.1:{self.port}",
            "rtspTransports": ["tcp"],
            **dict.fromkeys(("rtmp", "hls", "webrtc", "srt"), False),
            "authInternalUsers": [
                {"user": "any", "permissions": [{"action": "publish"}]},
                {**reader, "permissions": [{"action": "read"}]},
            ],
            "paths": {"all_others": {}},
        }
        self._config.write_text(json.dumps(config))

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def format_address(self, path: str, credentials: str = "") -> str:
        """The address of a stream. `credentials` is `USER:PASSWORD@`."""
        return f"rtsp://{credentials}127.0.0.1:{self.port}/{path}"

    def start(self) -> None:
        """Start it, and wait until it listens."""
        self.process = subprocess.Popen([*LEASH, "mediamtx", str(self._config)], cwd=self._config.parent)
        wait_for_port(self.port)

    def kill(self) -> None:
        """End it as a power cut would."""
        self.process.kill()
        self.process.wait()


class SimulatedCamera:
    """Context manager: a thread that sends H.264 to an RTSP server in real time, and reconnects to it.

    Args:
        address: the stream on the server.
        draw: returns the next frame.
        frames_per_s: the frame rate. There is a key frame each second.
    """

    def __init__(self, address: str, draw: Callable[[], Frame], frames_per_s: int = 10) -> None:
        self._address, self._draw, self._rate = address, draw, frames_per_s
        self._stop = threading.Event()
        self._sender = threading.Thread(target=self._send_forever, daemon=True)

    def __enter__(self) -> Self:
        self._sender.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._sender.join()

    def _send_forever(self) -> None:
        av = import_av()
        while not self._stop.is_set():
            options = {"rtsp_transport": "tcp", "timeout": str(round(_PATIENCE_S * 1e6))}
            with contextlib.suppress(av.error.FFmpegError), av.open(self._address, "w", "rtsp", options) as output:
                self._send(av, output)
            self._stop.wait(0.1)

    def _send(self, av: Any, output: Any) -> None:
        options = {"preset": "ultrafast", "tune": "zerolatency", "g": str(self._rate), "threads": "1"}
        stream = output.add_stream("libx264", self._rate, options)
        stream.height, stream.width = self._draw().shape[:2]
        number, began_s = 0, time.monotonic()
        while not self._stop.wait(began_s + number / self._rate - time.monotonic()):
            frame = av.VideoFrame.from_ndarray(self._draw(), format="rgb24")
            frame.pts, number = number, number + 1
            output.mux(stream.encode(frame))


def draw_time(frame: Frame) -> Frame:
    """Draw the milliseconds of `time.monotonic` into the top rows, as bits. The width is a multiple of 32."""
    bits = (round(1000 * time.monotonic()) >> np.arange(_TIME_BITS)) & 1
    frame[:_TIME_ROWS] = 255 * bits.repeat(frame.shape[1] // _TIME_BITS)[:, None]
    return frame


def read_age_s(frame: Frame, now_s: float) -> float:
    """The time from `draw_time` of this frame until the `time.monotonic` `now_s`."""
    bits = frame[:_TIME_ROWS].reshape(_TIME_ROWS, _TIME_BITS, -1).mean((0, 2)) > 127
    return (round(1000 * now_s) - int(bits @ (1 << np.arange(_TIME_BITS)))) % (1 << _TIME_BITS) / 1000


def wait_for_port(port: int) -> None:
    """Wait until a server that was just started listens on this loopback port."""
    for _ in iter_attempts(f"port {port}"):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return


def iter_attempts(subject: str) -> Iterator[None]:
    """Yield with short pauses, and raise `TimeoutError` after a time that only a hang takes."""
    deadline_s = time.monotonic() + _PATIENCE_S
    while time.monotonic() < deadline_s:
        yield
        time.sleep(0.02)
    raise TimeoutError(f"waited in vain for {subject}")
