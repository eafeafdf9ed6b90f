"""What a new board does: the options that an operator gives for its invitation."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from neurofed.errors import ConfigError
from neurofed.options.own_data import require_data_name
from neurofed.options.spec import MAX_WORKERS
from workloads.data.camera.address import parse_address

_EXTRAS = ("video", "events", "heic")
"""The extras that read data."""
_PACKAGE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")
_LAST_SERVE_PORT = 65534
TOKEN_HOURS = 24
_MAX_HOURS = 720


class BoardOptions(NamedTuple):
    """What a new board does. Empty means that it does not.

    Attributes:
        data: `NAME=FOLDER` of its private data.
        extra: the extras that read them, with commas between them.
        serve: its port for predictions.
        camera: the address of its camera, without a password, or the path of a file with the address.
        page: the port of its page, on all of its interfaces.
        uses: how many boards can use the invitation; empty means one.
        hours: how long the invitation works; empty means `TOKEN_HOURS`.
        package: the aggregator's packages with plug-ins that it installs, with commas between them.
    """

    data: str = ""
    extra: str = ""
    serve: str = ""
    camera: str = ""
    page: str = ""
    uses: str = ""
    hours: str = ""
    package: str = ""

    @classmethod
    def parse(cls, values: Mapping[str, str]) -> BoardOptions:
        """Check the parameters of a request.

        Raises:
            ConfigError: if one is unknown or invalid.
        """
        if unknown := sorted(set(values) - set(cls._fields)):
            raise ConfigError(f"unknown parameter {unknown[0]!r}; use {', '.join(cls._fields)}")
        data, extra, serve, camera, page, uses, hours, package = options = cls(**values)
        _check_count("uses", uses, MAX_WORKERS)
        _check_count("hours", hours, _MAX_HOURS)
        if package and not all(map(_PACKAGE_NAME.fullmatch, package.split(","))):
            raise ConfigError(
                f"invalid package {package!r}; use the name of a package that the aggregator has installed"
            )
        if data:
            name, _, folder = data.partition("=")
            require_data_name(name)
            if not folder.startswith("/") or not folder.isprintable():
                raise ConfigError(f"invalid folder {folder!r}; use its full path on the board, such as /srv/camera")
        if extra and not set(extra.split(",")) <= set(_EXTRAS):
            raise ConfigError(f"unknown extra in {extra!r}; use some of {', '.join(_EXTRAS)}")
        for port in filter(None, (serve, page)):
            if not (re.fullmatch(r"[0-9]{1,5}", port) and 0 < int(port) <= _LAST_SERVE_PORT):
                raise ConfigError(f"invalid port {port!r}; use a number from 1 to {_LAST_SERVE_PORT}, such as 8070")
        if serve and page and int(page) - int(serve) in (0, 1):
            raise ConfigError(f"predictions take the ports {serve} and {int(serve) + 1}; give the page another one")
        if "@" in camera:
            raise ConfigError("put a camera's address with a password into a file on the board, and give its full path")
        if not camera.isprintable():
            raise ConfigError(f"invalid camera {camera!r}; use an address or a full path, on one line")
        if camera and not camera.startswith("/"):
            _check_camera(camera)
        if (camera or page) and not data:
            raise ConfigError("a camera and its page need a folder for the frames; give one, such as /srv/camera")
        return options

    @property
    def extras(self) -> str:
        """The extras to install, with commas between them."""
        return ",".join(sorted({*self.extra.split(","), "video" if self.camera else ""} - {""}))

    @property
    def packages(self) -> list[str]:
        """The names of the packages to install."""
        return list(dict.fromkeys(filter(None, self.package.split(","))))

    def list_package_arguments(self) -> list[str]:
        """The packages as options of `install.sh` and of `neurofed invite`."""
        return [word for name in self.packages for word in ("--package", name)]

    def list_arguments(self) -> list[str]:
        """The end of the command line of both `install.sh` and `worker join`."""
        given = {"data": self.data, "serve": self.serve, "camera": self.camera}
        given["page"] = self.page and f"0.0.0.0:{self.page}"
        return [word for name, value in given.items() if value for word in (f"--{name}", value)]


def _check_camera(address: str) -> None:
    """The advice of `parse_address` has a password, which an invitation must not have."""
    try:
        parse_address(address)
    except ConfigError:
        raise ConfigError(
            "invalid camera; use an address such as rtsp://192.168.1.30/stream or http://192.168.1.30/video, a device "
            "such as /dev/video0, or the full path of a file on the board that has an address with a password"
        ) from None


def _check_count(name: str, count: str, most: int) -> None:
    if count and not (re.fullmatch(r"[0-9]{1,9}", count) and 0 < int(count) <= most):
        raise ConfigError(f"invalid number of {name} {count!r}; use a whole number from 1 to {most}")
