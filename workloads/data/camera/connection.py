"""One connection to a camera, whose frames do not fall behind."""

from __future__ import annotations

import collections
import contextlib
import math
import threading
import time
from collections.abc import Callable, Generator, Iterator
from typing import Any, Final, NamedTuple

from neurofed.errors import AccessError, LinkError, NeuroFedError
from workloads.data.camera.address import CameraAddress
from workloads.data.camera.crop import WHOLE_FRAME, Crop
from workloads.data.camera.device import read_device_format
from workloads.data.camera.jpeg_over_http import read_jpeg_packets
from workloads.data.camera.login import REFUSED, explain_rtsp_refusal
from workloads.readers.video_stream import MAX_PIXELS, import_av, open_container

STALL_S: Final = 10.0
"""A camera that sends nothing for this time has stalled."""
MAX_BACKLOG_S: Final = 1.0
"""A decoder that is further behind skips to the next key frame."""
_KEY_FRAME_STALLS: Final = 3
"""The wait for a frame that can be decoded, in multiples of `STALL_S`. Key frames can be over 10 s apart."""
_MAX_BACKLOG_BYTES: Final = 64 << 20
_POLL_S: Final = 0.01
_OPTIONS: Final = {
    # UDP loses packets while a board is busy, so it is the second choice. With sound, a stream whose video has stalled
    # would seem alive.
    "rtsp": {
        "rtsp_flags": "prefer_tcp",
        "buffer_size": str(4 << 20),
        "allowed_media_types": "video",
        "analyzeduration": "500000",
    },
    # AVFMT_FLAG_NONBLOCK, which has no name as an option. No time limit can end a blocking read of a device.
    "v4l2": {"fflags": "4"},
}


class LiveFrame(NamedTuple):
    """A frame of PyAV, the `time.monotonic` of its arrival, the width of a pixel over its height, and the used part."""

    frame: Any
    arrived_s: float
    pixel_aspect: float = 1.0
    crop: Crop = WHOLE_FRAME


class _Source(NamedTuple):
    """An open camera. `packets` has None while the camera has no new one, and raises an error at its end."""

    decoder: Any
    packets: Iterator[Any]
    pixel_aspect: float = 1.0


class PacketBacklog:
    """Packets on their way from the receiving thread to the decoder. The first one is a key frame."""

    def __init__(self) -> None:
        self._is_closed = False
        self._packets = collections.deque[tuple[Any, float]]()
        self._bytes, self._needs_key = 0, True
        self._error: Exception | None = None
        self._changed = threading.Condition()

    def put(self, packet: Any, arrived_s: float) -> None:
        """Add a packet. Older ones are dropped if the decoder is behind and can go on without them."""
        with self._changed:
            is_behind = bool(self._packets) and arrived_s - self._packets[0][1] > MAX_BACKLOG_S
            if (is_behind and packet.is_keyframe) or self._bytes > _MAX_BACKLOG_BYTES:
                self._packets.clear()
                self._bytes, self._needs_key = 0, True
            self._needs_key = self._needs_key and not packet.is_keyframe
            if not self._needs_key:
                self._packets.append((packet, arrived_s))
                self._bytes += packet.size
                self._changed.notify()

    def take(self, timeout_s: float) -> tuple[Any, float] | None:
        """The oldest packet with its time of arrival, or None if there is none in time. Raises the error of `close`."""
        with self._changed:
            self._changed.wait_for(lambda: self._packets or self._is_closed, timeout_s)
            if self._error:
                raise self._error
            if not self._packets:
                return None
            self._bytes -= self._packets[0][0].size
            return self._packets.popleft()

    def is_closed(self) -> bool:
        """Whether packets are no longer taken."""
        return self._is_closed

    def close(self, error: Exception | None = None) -> None:
        """End the stream, with the reason for the decoder."""
        with self._changed:
            self._is_closed, self._error = True, error
            self._changed.notify()


def read_frames(
    address: CameraAddress, stop: threading.Event, stall_s: float, get_gap_s: Callable[[], float] = lambda: 0.0
) -> Generator[LiveFrame, None, None]:
    """Connect, and decode frames until `stop` is set.

    JPEG frames do not build on each other, so those within `get_gap_s()` of the last one are not even decoded.

    Raises:
        AccessError: if the camera refuses the user or password, or the device may not be opened.
        LinkError: if the camera cannot be reached, ends its stream, or stalls.
    """
    av = import_av()
    av.logging.set_level(None)  # FFmpeg's messages have the address
    try:
        with (_open_http if address.format == "http" else _open_container)(address, stall_s) as source:
            source.decoder.options = {"max_pixels": str(MAX_PIXELS)}
            if source.decoder.name == "mjpeg":  # it does not mark a damaged frame, and fills the rest with green
                source.decoder.options["err_detect"] = "explode"
            backlog = PacketBacklog()
            receiver = threading.Thread(target=_receive, args=(source.packets, backlog, stall_s), daemon=True)
            receiver.start()
            try:
                for frame, arrived_s in _decode(source.decoder, backlog, stop, _KEY_FRAME_STALLS * stall_s, get_gap_s):
                    yield LiveFrame(frame, arrived_s, source.pixel_aspect)
            finally:
                backlog.close()
                receiver.join()  # it uses the source
    except av.error.HTTPUnauthorizedError:
        raise AccessError(explain_rtsp_refusal(address.url, stall_s)) from None
    except (av.error.FFmpegError, OSError, ValueError) as error:
        raise _convert_error(error, stall_s) from None


@contextlib.contextmanager
def _open_http(address: CameraAddress, stall_s: float) -> Iterator[_Source]:
    with contextlib.closing(read_jpeg_packets(address.url, stall_s)) as packets:
        yield _Source(import_av().CodecContext.create("mjpeg", "r"), packets)


@contextlib.contextmanager
def _open_container(address: CameraAddress, stall_s: float) -> Iterator[_Source]:
    options = {**_OPTIONS[address.format], "fpsprobesize": "0", "max_pixels": str(MAX_PIXELS)}
    if address.format == "v4l2" and (current := read_device_format(address.url)):
        options["input_format"] = current
    with open_container(address.url, format=address.format, options=options, timeout=stall_s) as container:
        stream = next(iter(container.streams.video), None)
        if stream is None or stream.codec_context is None:
            raise LinkError("it sends no video that FFmpeg can decode: choose H.264 in its settings")
        with contextlib.closing(_demux(container, stream)) as packets:
            yield _Source(stream.codec_context, packets, float(stream.sample_aspect_ratio or 1))


def _demux(container: Any, stream: Any) -> Generator[Any, None, None]:
    is_device = container.format.name != "rtsp"
    while True:
        with contextlib.suppress(BlockingIOError):  # a device has no frame yet
            yield from map(_copy_packet, container.demux(stream)) if is_device else container.demux(stream)
            raise LinkError("it has ended its stream")
        yield None
        time.sleep(_POLL_S)


def _receive(packets: Iterator[Any], backlog: PacketBacklog, stall_s: float) -> None:
    """Read packets as they arrive, so that none wait in the system's buffers, where their age is not known."""
    arrived_s = time.monotonic()
    try:
        for packet in packets:
            if time.monotonic() - arrived_s >= stall_s:  # FFmpeg then returns the old frame that it has held back
                backlog.close(TimeoutError())
            if backlog.is_closed():
                return
            if packet is not None and packet.size:
                backlog.put(packet, arrived_s := time.monotonic())
    except Exception as error:  # the decoder's thread raises it
        backlog.close(error)


def _copy_packet(packet: Any) -> Any:
    """A device's packets and their frames are the driver's buffers. To use or free one after `close` would crash."""
    copy = import_av().Packet(packet.size)
    copy.update(packet)
    copy.pts, copy.dts, copy.time_base, copy.is_keyframe = packet.pts, packet.dts, packet.time_base, packet.is_keyframe
    return copy


def _decode(
    decoder: Any, backlog: PacketBacklog, stop: threading.Event, limit_s: float, get_gap_s: Callable[[], float]
) -> Iterator[tuple[Any, float]]:
    """Damage spreads to the frames that build on it, so all are left out until the next whole key frame."""
    av = import_av()
    decoded_s = time.monotonic()
    is_damaged = False
    last_arrived_s = -math.inf
    while not stop.is_set():
        if time.monotonic() - decoded_s > limit_s:
            if is_damaged:
                raise LinkError(f"it has sent only damaged frames for {limit_s:g} s: check its connection")
            raise LinkError(f"it has sent no usable frame for {limit_s:g} s: shorten its key frame interval")
        if not (taken := backlog.take(timeout_s=0.5)):
            continue
        packet, arrived_s = taken
        if decoder.name == "mjpeg" and arrived_s - last_arrived_s < get_gap_s():
            continue
        try:
            frames = decoder.decode(packet)
        except av.error.FFmpegError:
            is_damaged = True
            continue
        for frame in frames:
            is_damaged = frame.is_corrupt or (is_damaged and not frame.key_frame)
            if not is_damaged:
                yield frame, arrived_s
                last_arrived_s = arrived_s
                decoded_s = time.monotonic()


def _convert_error(error: Exception, stall_s: float) -> NeuroFedError:
    """An error without the address, which PyAV puts into the text of its own."""
    errors = import_av().error
    if isinstance(error, errors.HTTPForbiddenError):
        return AccessError(REFUSED)
    if isinstance(error, PermissionError):
        return AccessError("this user may not open it: join the group `video`")
    if isinstance(error, TimeoutError | errors.ExitError):
        return LinkError(f"it has sent nothing for {stall_s:g} s")
    if isinstance(error, errors.HTTPNotFoundError):
        return LinkError("it has no stream at this path")
    return LinkError(getattr(error, "strerror", None) or type(error).__name__)
