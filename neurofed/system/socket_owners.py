"""Asks Linux which user owns a TCP socket of this machine.

The netlink interface sock_diag finds one socket in constant time. Some kernels and sandboxes do not have it. So what it
does not find is looked up in /proc/net, whose tables take longer the more sockets the machine has.
"""

from __future__ import annotations

import contextlib
import functools
import socket
import struct
import sys
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Final, NamedTuple

UNKNOWN_UID: Final = -1
"""A user outside of this process's user namespace."""
_TABLES: Final = (Path("/proc/net/tcp"), Path("/proc/net/tcp6"))
_LISTENING: Final = 10
"""The state TCP_LISTEN."""
_ALL_UIDS: Final = ["0", "0", "4294967295"]
"""The content of `uid_map` outside of user namespaces."""

# From linux/netlink.h, linux/sock_diag.h and linux/inet_diag.h
_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, _LOOPBACK_INDEX = 4, 20, 1, 1
_ALL_BITS: Final = 0xFFFFFFFF
_REQUEST: Final = struct.Struct("=IHH8x BB2xI 2s2s16s16sIII")
"""nlmsghdr and inet_diag_req_v2."""
_ANSWER: Final = struct.Struct("=16x BB2x 2s2s16s16s12x 12xII")
"""nlmsghdr and inet_diag_msg."""


class Endpoint(NamedTuple):
    """One end of a TCP connection."""

    address: IPv4Address | IPv6Address
    port: int

    @classmethod
    def parse(cls, host: str | bytes, port: int) -> Endpoint:
        """`host` is a numeric address. `::ffff:127.0.0.1` and `127.0.0.1` give the same endpoint."""
        address = ip_address(host)
        mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
        return cls(mapped or address, port)


class _Socket(NamedTuple):
    local: Endpoint
    remote: Endpoint
    state: int
    uid: int
    inode: int


def can_find_owners() -> bool:
    """Whether this system names the owners of sockets."""
    return _TABLES[0].exists()


def find_caller_uid(caller: Endpoint, server: Endpoint) -> int | None:
    """The user who has connected from `caller` to `server`; None if no known user of this machine holds that socket."""

    def is_caller(found: _Socket) -> bool:
        return (found.local, found.remote) == (caller, server)

    found = _ask_sock_diag(caller, server)
    if not (found and is_caller(found)):  # without such a connection, sock_diag answers with a listener
        found = next(filter(is_caller, _read_tables(caller.port)), None)
    # A socket that its process has closed has no inode, and some kernels then name root as its owner
    return found.uid if found and found.inode and not _is_unmapped(found.uid) else None


def find_listener_uid(server: Endpoint) -> int | None:
    """The user who would accept a connection to `server`; None if nothing listens."""
    found = _ask_sock_diag(server, Endpoint(server.address, 0))
    if not found:
        listeners = {row.local.address: row for row in _read_tables(server.port) if row.state == _LISTENING}
        by_precedence = (server.address, type(server.address)(0), IPv6Address(0))
        found = next((listeners[address] for address in by_precedence if address in listeners), None)
    if not found:
        return None
    return UNKNOWN_UID if _is_unmapped(found.uid) else found.uid


def _ask_sock_diag(local: Endpoint, remote: Endpoint) -> _Socket | None:
    if sys.platform != "linux":
        return None
    family = socket.AF_INET if local.address.version == 4 else socket.AF_INET6
    header = (_REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST)
    ends = (local.port.to_bytes(2), remote.port.to_bytes(2), local.address.packed, remote.address.packed)
    no_cookie = (_ALL_BITS, _ALL_BITS)
    request = _REQUEST.pack(*header, family, socket.IPPROTO_TCP, _ALL_BITS, *ends, _LOOPBACK_INDEX, *no_cookie)
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
            kernel.connect((0, 0))  # no process can then answer in the kernel's place
            kernel.send(request)
            answer = kernel.recv(4096, socket.MSG_DONTWAIT)
    except OSError:
        return None
    if struct.unpack_from("=4xH", answer)[0] != _SOCK_DIAG_BY_FAMILY:
        return None
    found_family, state, local_port, remote_port, local_host, remote_host, uid, inode = _ANSWER.unpack_from(answer)
    size = 4 if found_family == socket.AF_INET else 16
    found_local = Endpoint.parse(local_host[:size], int.from_bytes(local_port))
    found_remote = Endpoint.parse(remote_host[:size], int.from_bytes(remote_port))
    return _Socket(found_local, found_remote, state, uid, inode)


def _read_tables(local_port: int) -> Iterator[_Socket]:
    ending = f":{local_port:04X}"
    for table in _TABLES:
        with contextlib.suppress(OSError), table.open(encoding="ascii") as lines:  # a kernel may have no IPv6
            for line in lines:
                if ending in line and (cells := line.split())[1].endswith(ending):
                    local, remote = _parse_cell(cells[1]), _parse_cell(cells[2])
                    yield _Socket(local, remote, state=int(cells[3], 16), uid=int(cells[7]), inode=int(cells[9]))


def _parse_cell(cell: str) -> Endpoint:
    """The tables print an address as words of 32 bits in the processor's byte order."""
    host, port = cell.split(":")
    words = [int(host[start : start + 8], 16) for start in range(0, len(host), 8)]
    return Endpoint.parse(struct.pack(f"={len(words)}I", *words), int(port, 16))


def _is_unmapped(uid: int) -> bool:
    return uid == _read_unmapped_uid()


@functools.cache
def _read_unmapped_uid() -> int | None:
    """In a user namespace, all users outside of it have one number, which therefore identifies nobody."""
    with contextlib.suppress(FileNotFoundError):  # a kernel without user namespaces
        if Path("/proc/self/uid_map").read_text("ascii").split() != _ALL_UIDS:
            return int(Path("/proc/sys/kernel/overflowuid").read_text("ascii"))
    return None
