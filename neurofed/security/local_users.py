"""Which users of this machine a process trusts, on a loopback connection without certificate or token.

These are its own user, root, the user who has started it with sudo, and the users in $NEUROFED_TRUSTED_USERS. Servers
check their callers, and clients check who holds the port. A connection whose user is unknown is refused.
"""

from __future__ import annotations

import os
import pwd
from pathlib import Path
from typing import Final

from neurofed.system.socket_owners import UNKNOWN_UID, Endpoint, can_find_owners, find_caller_uid, find_listener_uid

TRUSTED_USERS_VARIABLE: Final = "NEUROFED_TRUSTED_USERS"
"""Names or numbers of users, separated by commas."""
_EVERYBODY: Final = "*"
_LOCALHOST: Final = ("127.0.0.1", "::1")
_DYNAMIC_USERS: Final = Path("/run/systemd/dynamic-uid")
"""systemd has a file here for each user that it has made for a service, such as a board's worker."""
_UNSUPPORTED: Final = (
    f"this system does not tell which user owns a connection: if you trust all its users, set "
    f"{TRUSTED_USERS_VARIABLE}='{_EVERYBODY}' for each NeuroFed process"
)


def check_caller(caller: Endpoint, host: str, port: int) -> str:
    """Why a caller of this process's loopback port at `host` and `port` is refused; empty if it is trusted."""
    if _EVERYBODY in _read_named_users():
        return ""
    servers = [server for server in _resolve(host, port) if server.address.version == caller.address.version]
    uid = find_caller_uid(caller, servers[0]) if servers else None
    if uid is None:
        unknown = "this port serves only the user who has started it, and the connection has no known user"
        return f"{unknown}: call it as that user, from the same machine" if can_find_owners() else _UNSUPPORTED
    if _is_trusted(uid):
        return ""
    name = _name_user(uid)
    return (
        f"this port belongs to the user {_name_user(os.geteuid())}, and does not serve the user {name}: call it as "
        f"its owner or as root, or ask its owner to start it with {TRUSTED_USERS_VARIABLE}={name}"
    )


def check_listener(server: Endpoint) -> str | None:
    """Why this process must not call a loopback port; empty if it may, and None if nothing listens there."""
    if _EVERYBODY in _read_named_users():
        return ""
    if not can_find_owners():
        return _UNSUPPORTED
    uid = find_listener_uid(server)
    if uid is None:
        return None
    if _is_trusted(uid) or os.path.exists(_DYNAMIC_USERS / str(uid)):  # noqa: PTH110 (it never raises)
        return ""
    is_known = uid != UNKNOWN_UID
    owner = f"the user {_name_user(uid)}" if is_known else "a user outside of this container"
    value = _name_user(uid) if is_known else f"'{_EVERYBODY}'"
    return (
        f"port {server.port} of this machine belongs to {owner}, who would get all that is sent to it: check the "
        f"port, or, if you trust that user, set {TRUSTED_USERS_VARIABLE}={value}"
    )


def choose_server(host: str, port: int) -> Endpoint:
    """The one address to check and to call. Different users can hold the two addresses of `localhost`."""
    servers = _resolve(host, port)
    if len(servers) == 1:
        return servers[0]
    return next((server for server in servers if find_listener_uid(server) is not None), servers[0])


def _resolve(host: str, port: int) -> list[Endpoint]:
    return [Endpoint.parse(address, port) for address in (_LOCALHOST if host == "localhost" else (host,))]


def _is_trusted(uid: int) -> bool:
    if uid in (0, os.geteuid()) or str(uid) == os.environ.get("SUDO_UID"):
        return True
    return uid != UNKNOWN_UID and not _read_named_users().isdisjoint((str(uid), _name_user(uid)))


def _read_named_users() -> set[str]:
    return {name.strip() for name in os.environ.get(TRUSTED_USERS_VARIABLE, "").split(",")}


def _name_user(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
