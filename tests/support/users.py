"""Acting as a second user of this machine."""

import contextlib
import os
import pwd
import subprocess
import sys

import pytest

from support.common import need_program

STRANGER_UID = 65534
_CALL = f"""
import os, sys, grpc
os.setuid({STRANGER_UID})
with grpc.insecure_channel(sys.argv[1], [("grpc.enable_http_proxy", 0)]) as channel:
    for method in sys.argv[2:]:
        call = channel.unary_unary(method).future(b"")
        print(call.code().name, call.details())
"""


def need_root() -> str:
    """Skip the test unless it can act as a second user. Returns that user's name."""
    if os.geteuid() != 0:
        pytest.skip("needs root, to act as a second user")
    return pwd.getpwuid(STRANGER_UID).pw_name


@contextlib.contextmanager
def as_stranger():
    """Sockets that this process makes meanwhile belong to the second user."""
    need_root()
    os.seteuid(STRANGER_UID)
    try:
        yield
    finally:
        os.seteuid(0)


def curl_as_stranger(*arguments: str) -> tuple[int, str]:
    """The status and the content of an answer to the second user."""
    need_root()
    need_program("curl")
    command = ["curl", "--silent", "--noproxy", "*", "--write-out", "\n%{http_code}", *arguments]
    done = subprocess.run(command, user=STRANGER_UID, cwd="/", capture_output=True, text=True, check=False)
    content, _, status = done.stdout.rpartition("\n")
    return int(status), content


def call_as_stranger(address: str, *methods: str) -> list[str]:
    """The status and the reason with which a gRPC port answers an empty request of the second user, by method."""
    need_root()
    command = [sys.executable, "-c", _CALL, address, *methods]
    return subprocess.check_output(command, text=True).splitlines()


@contextlib.contextmanager
def use_umask(umask: int):
    """Files and processes that are made meanwhile get this umask."""
    before = os.umask(umask)
    try:
        yield
    finally:
        os.umask(before)


def get_mode(path) -> int:
    """The permission bits of a file or folder."""
    return path.stat().st_mode & 0o7777
