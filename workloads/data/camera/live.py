"""A camera that is read in the background, and reconnects by itself."""

from __future__ import annotations

import contextlib
import math
import threading
import time
from typing import Final, Self

from neurofed.errors import AccessError, LinkError
from workloads.data.camera.action_clips import ActionBuffer
from workloads.data.camera.address import CameraAddress
from workloads.data.camera.connection import STALL_S, LiveFrame, read_frames
from workloads.data.camera.crop import WHOLE_FRAME
from workloads.data.camera.freeze import FROZEN_S, FreezeDetector
from workloads.data.camera.snapshots import IMAGE_ENDING, CameraFile, ClipBuffer, JpegEncoder

_FIRST_RETRY_S: Final = 0.25
_MAX_RETRY_S: Final = 4.0
_REFUSED_RETRY_S: Final = 60.0
"""Cameras lock an account after a few wrong passwords in a short time."""
_CLOSE_S: Final = 1.0


class LiveCamera:
    """Holds the newest frame, or the newest clip. It is a context manager, and reads while it is entered.

    Args:
        address: the camera.
        stall_s: it reconnects after this time without data.
        insists: try again also if the camera has refused access from the start.

    Attributes:
        problem: why no frames arrive; empty while they do, and during the first attempt.
        crop: the part of the next frames that images and clips show.
        image_gap_s: while no clips are taken, frames may be skipped for this long to save CPU time.
        newest: the newest frame; None while none arrive.

    Raises:
        ConfigError: if PyAV is not installed.
    """

    def __init__(self, address: CameraAddress, stall_s: float = STALL_S, *, insists: bool = False) -> None:
        self.problem, self.crop, self._insists = "", WHOLE_FRAME, insists
        self._address, self._stall_s, self._encoder = address, stall_s, JpegEncoder()
        self.newest: LiveFrame | None = None
        self._clip: ClipBuffer | ActionBuffer | None = None
        self._taken_s = -math.inf
        self.image_gap_s = 0.0
        self._failure: Exception | None = None
        self._changed, self._stop = threading.Event(), threading.Event()
        self._reader = threading.Thread(target=self._read_forever, name="camera", daemon=True)

    def __enter__(self) -> Self:
        self._reader.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._reader.join(_CLOSE_S)

    def take(self, window_s: float | None, timeout_s: float) -> CameraFile | None:
        """The newest frame as an image, or a clip that ends with it. None if there is no new one in time.

        Args:
            window_s: length of the clip; None for an image. After a change, the first clip takes this long.
            timeout_s: longest wait for the next frame.

        Raises:
            AccessError: if the camera refuses access, and has never sent a frame.
        """
        if isinstance(self._clip, ActionBuffer) or window_s != (self._clip and self._clip.window_s):
            self._clip = ClipBuffer(window_s) if window_s else None
        return self._wait_for_snapshot(timeout_s)

    def take_action(self, clip_s: float | None, timeout_s: float) -> CameraFile | None:
        """The clip of the next action, see `ActionFinder`. None if none ends in time. Errors are those of `take`."""
        if not isinstance(self._clip, ActionBuffer) or self._clip.clip_s != clip_s:
            self._clip = ActionBuffer(clip_s)
        end_s = time.monotonic() + timeout_s
        while True:
            snapshot = self._wait_for_snapshot(max(0.0, end_s - time.monotonic()))
            if snapshot or time.monotonic() >= end_s:
                return snapshot

    def _wait_for_snapshot(self, timeout_s: float) -> CameraFile | None:
        self._changed.clear()
        if not (snapshot := self._make_snapshot()) and self._changed.wait(timeout_s):
            snapshot = self._make_snapshot()
        if self._failure:
            raise self._failure
        if snapshot:
            self._taken_s = snapshot.arrived_s
        return snapshot

    def _make_snapshot(self) -> CameraFile | None:
        if self._clip:
            return self._clip.take(self._taken_s)
        if (live := self.newest) and live.arrived_s > self._taken_s:
            return CameraFile(self._encoder.encode(live), IMAGE_ENDING, live.arrived_s)
        return None

    def _read_forever(self) -> None:
        try:
            self._read_and_reconnect()
        except Exception as error:  # `take` raises it
            self._failure = error
            self._changed.set()

    def _read_and_reconnect(self) -> None:
        retry_s, has_worked = _FIRST_RETRY_S, False
        freeze = FreezeDetector()
        while not self._stop.is_set():
            try:
                with contextlib.closing(
                    read_frames(self._address, self._stop, self._stall_s, self._get_gap_s)
                ) as frames:
                    for whole in frames:
                        if freeze.is_frozen(whole):  # a new connection may cure it
                            raise LinkError(f"it is frozen, and has repeated one image for {FROZEN_S:g} s: restart it")
                        live = whole._replace(crop=self.crop)
                        if clip := self._clip:
                            clip.add(live)
                        self.newest, self.problem, retry_s, has_worked = live, "", _FIRST_RETRY_S, True
                        self._changed.set()
            except AccessError as error:
                if not has_worked and not self._insists:
                    raise AccessError(f"camera {self._address.name}: {error}") from None
                self._forget_frames(str(error))
                self._stop.wait(_REFUSED_RETRY_S)
            except LinkError as error:
                self._forget_frames(str(error))
                self._stop.wait(retry_s)
                retry_s = min(2 * retry_s, _MAX_RETRY_S)

    def _get_gap_s(self) -> float:
        return 0.0 if self._clip else self.image_gap_s

    def _forget_frames(self, problem: str) -> None:
        if clip := self._clip:
            clip.clear()
        self.newest, self.problem = None, problem
        self._changed.set()
