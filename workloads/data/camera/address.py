"""The address of a camera. It may contain a password, so no message repeats it."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final, Literal

from neurofed.errors import ConfigError

_ADDRESS: Final = re.compile(r"\s*(rtsps?:|[a-z][a-z0-9+.-]+://)", re.IGNORECASE)
_DEVICE: Final = re.compile(r"/dev/(video\d+|v4l/.+)")
_RTSP: Final = re.compile(
    r"(?P<scheme>rtsps?)://(?P<rest>(?:[^/?#]*@)?(?P<host>[\w.-]+|\[[0-9a-f:.]+\])(?P<port>:\d{1,5})?(?:[/?][^@]*)?)",
    re.IGNORECASE,
)
_EXAMPLES: Final = "rtsp://USER:PASSWORD@HOST:PORT/PATH or /dev/video0"


@dataclass(frozen=True, slots=True)
class CameraAddress:
    """An RTSP stream or a V4L2 device.

    Attributes:
        name: the device, or scheme, host and port. It has no path, because some cameras take their password there.
        format: FFmpeg's name of the input format.
        url: the whole address, for FFmpeg alone.
    """

    name: str
    format: Literal["rtsp", "v4l2"]
    url: str = field(repr=False)


def is_address(text: str) -> bool:
    """Whether an argument is a URL or a video device, and not a file."""
    return bool(_ADDRESS.match(text) or _DEVICE.fullmatch(text))


def parse_address(text: str) -> CameraAddress:
    """Check the address of a camera.

    Raises:
        ConfigError: if it is malformed, or of another protocol.
    """
    text = text.strip()
    if _DEVICE.fullmatch(text):
        return CameraAddress(text, "v4l2", text)
    if not text.lower().startswith("rtsp"):
        raise ConfigError(f"this is not the address of an RTSP or V4L2 camera: expected {_EXAMPLES}")
    found = _RTSP.fullmatch(text)
    if not found or not text.isprintable() or int((found["port"] or ":1")[1:]) not in range(1, 2**16):
        raise ConfigError(
            f"the camera's address is malformed: expected one line such as {_EXAMPLES}; in a password or path, write "
            "%40 for @, and in a password %2F for /, %3F for ? and %23 for #"
        )
    scheme = found["scheme"].lower()
    return CameraAddress(f"{scheme}://{found['host']}{found['port'] or ''}", "rtsp", f"{scheme}://{found['rest']}")
