"""The HTTP proxy through which a machine reaches the aggregator, if $NEUROFED_PROXY names one.

$HTTPS_PROXY does not count: it is often set for downloads, on machines whose aggregator is in the local network.
"""

from __future__ import annotations

import base64
import http.client
import os
import socket
from typing import NamedTuple
from urllib.parse import unquote, urlsplit
from urllib.request import proxy_bypass

from neurofed.errors import ConfigError
from neurofed.link.addresses import join_address
from neurofed.security.options import is_loopback

PROXY_VARIABLE = "NEUROFED_PROXY"


class HttpProxy(NamedTuple):
    """A proxy that opens tunnels with CONNECT. `login` is `USER:PASSWORD` as in a URL, or empty."""

    host: str
    port: int
    login: str

    def __str__(self) -> str:
        return join_address(self.host, self.port)

    @property
    def url(self) -> str:
        """The address for gRPC, with the password."""
        return f"http://{self.login}@{self}" if self.login else f"http://{self}"


def find_proxy(host: str) -> HttpProxy | None:
    """The proxy for connections to a host; None for this machine, and for the hosts in $no_proxy.

    Raises:
        ConfigError: if the variable is malformed.
    """
    text = os.environ.get(PROXY_VARIABLE, "").strip()
    if not text or is_loopback(host) or proxy_bypass(host):
        return None
    try:
        url = urlsplit(text if "://" in text else f"http://{text}")
        if url.scheme == "http" and url.hostname and not url.path.strip("/") and not url.query and not url.fragment:
            return HttpProxy(url.hostname, url.port or 80, url.netloc.rpartition("@")[0])
    except ValueError:
        pass
    # Without the value, which may contain a password
    raise ConfigError(f"{PROXY_VARIABLE} is not the address of an HTTP proxy: write http://[USER:PASSWORD@]HOST:PORT")


def describe_route(host: str) -> str:
    """Words about the proxy, to follow an address in a message; empty without a proxy."""
    proxy = find_proxy(host)
    return f" through the proxy {proxy}" if proxy else ""


def open_connection(host: str, port: int, timeout_s: float) -> socket.socket:
    """Connect to a port the way gRPC does: directly, or through the proxy.

    Raises:
        OSError: if there is no connection, or the proxy refuses it.
    """
    proxy = find_proxy(host)
    if proxy is None:
        return socket.create_connection((host, port), timeout_s)
    login = base64.b64encode(unquote(proxy.login).encode()).decode()
    connection = http.client.HTTPConnection(proxy.host, proxy.port, timeout_s)
    connection.set_tunnel(host, port, {"Proxy-Authorization": f"Basic {login}"} if login else None)
    try:
        connection.connect()
    except http.client.HTTPException as error:
        connection.close()
        raise OSError(f"the proxy does not speak HTTP: {error!r}") from None
    tunnel: socket.socket = connection.sock
    return tunnel
