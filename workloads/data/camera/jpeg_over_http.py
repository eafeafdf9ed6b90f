"""Reads a camera over HTTP: a stream of Motion JPEG, or a snapshot again and again.

FFmpeg does not open the address, because it would follow redirects and playlists to other places.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Generator, Iterator
from fractions import Fraction
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import Any, Final

import httpx

from neurofed.errors import AccessError, LinkError, NeuroFedError
from workloads.data.camera.login import REFUSED, answer_challenges, create_tls_context
from workloads.readers.video_stream import import_av

_SNAPSHOT_EVERY_S: Final = 0.5
_MAX_FRAME_BYTES: Final = 32 << 20
_READ_BYTES: Final = 1 << 16
_JPEG_START: Final = b"\xff\xd8"
_HEADERS: Final = {"User-Agent": b"NeuroFed", "Connection": b"close"}
_MILLISECOND: Final = Fraction(1, 1000)


def read_jpeg_packets(url: str, timeout_s: float) -> Generator[Any, None, None]:
    """A packet of PyAV for each JPEG image, with the time of its arrival. None after a part of an image.

    Raises:
        AccessError: if the camera refuses the user or the password.
        LinkError: if it sends something else, or ends its stream.
        OSError: if the connection fails.
    """
    try:
        while True:
            asked_s = time.monotonic()
            with _log_in(httpx.URL(url), timeout_s) as response:
                is_stream = response.headers.get_content_maintype() == "multipart"
                size_bytes = 0
                for image in _split_stream(response) if is_stream else _read_snapshot(response):
                    size_bytes = size_bytes + image if isinstance(image, int) else 0
                    if size_bytes > _MAX_FRAME_BYTES:
                        raise LinkError(f"it has sent {_MAX_FRAME_BYTES >> 20} MiB without the end of a JPEG image")
                    yield None if isinstance(image, int) else _make_packet(image)
            time.sleep(max(0.0, asked_s + _SNAPSHOT_EVERY_S - time.monotonic()))
    except httpx.InvalidURL:
        raise LinkError("its address has no valid host: correct it") from None
    except HTTPException:
        raise LinkError("it has broken off its answer, or does not speak HTTP") from None


def _split_stream(response: HTTPResponse) -> Iterator[bytes | int]:
    """The images, and the sizes of their parts. JPEG's markers divide them, as cameras get boundaries wrong."""
    parser = import_av().CodecContext.create("mjpeg", "r")
    while part := response.read1(_READ_BYTES):
        yield len(part)
        yield from map(bytes, parser.parse(part))
    raise LinkError("it has ended its stream")


def _read_snapshot(response: HTTPResponse) -> Iterator[bytes | int]:
    """The sizes of the image's parts, and then the image."""
    content = bytearray(response.read(len(_JPEG_START)))
    if content != _JPEG_START:
        kind = response.headers.get_content_type()[:40]
        raise LinkError(f"it sends {kind}, and no JPEG: give the address of its MJPEG stream or of its snapshot")
    while part := response.read1(_READ_BYTES):
        content += part
        yield len(part)
    if response.length:
        raise LinkError(f"it has sent only {len(content)} of the {len(content) + response.length} bytes of an image")
    yield bytes(content)


def _make_packet(image: bytes) -> Any:
    packet = import_av().Packet(len(image))  # with the padding that decoders read
    packet.update(image)
    packet.pts, packet.time_base, packet.is_keyframe = round(time.monotonic() / _MILLISECOND), _MILLISECOND, True
    return packet


@contextlib.contextmanager
def _log_in(url: httpx.URL, timeout_s: float) -> Iterator[HTTPResponse]:
    """The password is tried only once. Cameras lock an account after a few wrong ones."""
    with contextlib.ExitStack() as stack:
        response = stack.enter_context(_request(url, {}, timeout_s))
        if response.status == HTTPStatus.UNAUTHORIZED and url.userinfo:
            answer = answer_challenges(url, response.headers.get_all("WWW-Authenticate", []))
            stack.close()  # small cameras serve one connection at a time
            response = stack.enter_context(_request(url, {"Authorization": answer.encode()}, timeout_s))
        if not httpx.codes.is_success(response.status):
            raise _convert_status(response.status)
        yield response


@contextlib.contextmanager
def _request(url: httpx.URL, headers: dict[str, bytes], timeout_s: float) -> Iterator[HTTPResponse]:
    """Unlike the client of `httpx`, this one bears with malformed headers and logs no address."""
    connection: HTTPConnection
    if url.scheme == "https":
        connection = HTTPSConnection(url.netloc.decode(), timeout=timeout_s, context=create_tls_context())
    else:
        connection = HTTPConnection(url.netloc.decode(), timeout=timeout_s)
    with contextlib.closing(connection):
        connection.request("GET", url.raw_path.decode(), headers={**_HEADERS, **headers})
        with connection.getresponse() as response:
            yield response


def _convert_status(status: int) -> NeuroFedError:
    if status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
        return AccessError(REFUSED)
    if status == HTTPStatus.NOT_FOUND:
        return LinkError("it has no stream at this path")
    return LinkError(f"it answers with status {status}: give the address of its MJPEG stream or of its snapshot")
