"""Network addresses in the form `HOST:PORT`."""

from __future__ import annotations

import ipaddress
import re
from urllib.parse import unquote

from neurofed.errors import ConfigError
from neurofed.options.spec import DEFAULT_PORT

_HOST_NAME_PATTERN = re.compile(r"[^\s:/@\[\]?#]+")
_PAGE_URL_PATTERN = re.compile(
    r"(https?://(?:[A-Za-z0-9][A-Za-z0-9._-]{0,252}|\[([0-9A-Fa-f:.]{2,45})\])(?::([0-9]{1,5}))?)(?:[/?#].*)?"
)
_MAX_PORT, _FIRST_UNPRIVILEGED_PORT = 65_535, 1024
"""The largest port, and the smallest port for normal users."""


def split_address(address: str, default_port: int = DEFAULT_PORT) -> tuple[str, int]:
    """Split `HOST:PORT` into its parts.

    The brackets of an IPv6 address are optional: `::1` is an address, `::1:9050` an address and a port. Ports from 1
    to 1023 need brackets, as in `[::1]:443`.

    Args:
        address: the text.
        default_port: the port if the text has none.

    Raises:
        ConfigError: if the address is malformed.
    """
    host, _, port = address.rpartition(":")
    is_number = port.isdecimal() and len(port) < 20 and int(port) <= _MAX_PORT
    if is_number and _is_host(host) and not (_is_ipv6(address) and 0 < int(port) < _FIRST_UNPRIVILEGED_PORT):
        return host.strip("[]"), int(port)
    if _is_host(address):
        return address.strip("[]"), default_port
    raise ConfigError(f"invalid address {address!r}: write HOST:PORT, such as 127.0.0.1:{default_port}")


def _is_host(text: str) -> bool:
    """True for an IPv6 address, with or without brackets, and for a possible name or IPv4 address."""
    if text.startswith("[") and text.endswith("]"):
        return _is_ipv6(text[1:-1])
    return _is_ipv6(text) or bool(_HOST_NAME_PATTERN.fullmatch(text))


def _is_ipv6(text: str) -> bool:
    try:
        ipaddress.IPv6Address(text)
    except ValueError:
        return False
    return True


def join_address(host: str, port: int) -> str:
    """The inverse of `split_address`."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def read_peer_host(peer: str) -> str:
    """The IP address in gRPC's name for a caller, such as `ipv4:10.0.0.7:51234`; empty for a Unix socket."""
    kind, _, address = unquote(peer).partition(":")
    if kind not in ("ipv4", "ipv6"):
        return ""
    return address.rpartition(":")[0].strip("[]").removeprefix("::ffff:")


def to_page_origin(url: str) -> str:
    """Scheme, host and port of an HTTP or HTTPS address; empty for any other text.

    The result is safe in a link, also if `url` is from the network. It has no user name, path, query or fragment, so
    no token either.
    """
    found = _PAGE_URL_PATTERN.fullmatch(url)
    if not found or (found[2] and not _is_ipv6(found[2])) or not 0 < int(found[3] or 1) <= _MAX_PORT:
        return ""
    return found[1]
