"""Who owns a loopback connection, and who is trusted. Each test runs with both of the kernel's interfaces."""

import contextlib
import os
import socket
import subprocess
import sys

import pytest
from support.common import need_program
from support.users import STRANGER_UID, as_stranger, need_root

from neurofed.security import local_users
from neurofed.security.local_users import TRUSTED_USERS_VARIABLE, check_caller, check_listener, choose_server
from neurofed.system import socket_owners
from neurofed.system.socket_owners import Endpoint, find_caller_uid, find_listener_uid


@pytest.fixture(autouse=True, params=["sock_diag", "proc"])
def _interface(request, monkeypatch):
    monkeypatch.delenv(TRUSTED_USERS_VARIABLE, raising=False)
    monkeypatch.delenv("SUDO_UID", raising=False)
    if request.param == "proc":
        monkeypatch.setattr(socket_owners, "_ask_sock_diag", lambda *_: None)
        return
    with listen() as server:
        if not socket_owners._ask_sock_diag(end_of(server), Endpoint.parse("127.0.0.1", 0)):
            pytest.skip("this kernel has no sock_diag")
    monkeypatch.setattr(socket_owners, "_read_tables", lambda _: iter(()))


def make_socket(host):
    try:
        made = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
        if ":" in host:
            with socket.socket(socket.AF_INET6) as probe:
                probe.bind(("::1", 0))
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    except OSError:
        pytest.skip("needs IPv6")
    return made


def listen(host="127.0.0.1", port=0):
    server = make_socket(host)
    server.bind((host, port))
    server.listen()
    return server


def end_of(opened):
    return Endpoint.parse(*opened.getsockname()[:2])


@contextlib.contextmanager
def strangers_call():
    """The arguments of `check_caller` for a connection of the second user."""
    with as_stranger():
        caller = socket.socket()
    with listen() as server, caller:
        caller.connect(server.getsockname())
        yield end_of(caller), *server.getsockname()


@pytest.mark.parametrize(
    ("bound", "called"),
    [
        ("127.0.0.1", "127.0.0.1"),
        ("127.0.0.2", "127.0.0.2"),
        ("::1", "::1"),
        ("127.0.0.1", "::ffff:127.0.0.1"),
        ("::ffff:127.0.0.1", "127.0.0.1"),
    ],
)
def test_both_ends_of_a_connection_have_their_user(bound, called):
    with listen(bound) as server, make_socket(called) as caller:
        caller.connect((called, end_of(server).port))
        assert find_caller_uid(end_of(caller), end_of(server)) == find_listener_uid(end_of(server)) == os.geteuid()
        caller.shutdown(socket.SHUT_WR)
        assert check_caller(end_of(caller), bound, end_of(server).port) == ""


def test_a_closed_connection_has_no_user():
    with listen() as server:
        with socket.create_connection(server.getsockname()) as caller:
            closed = end_of(caller)
        assert "has no known user" in check_caller(closed, *server.getsockname())


def test_no_other_socket_at_the_callers_port_counts():
    with listen() as server, listen() as other, socket.create_connection(other.getsockname()) as caller:
        assert find_caller_uid(end_of(other), end_of(server)) is None
        assert find_caller_uid(end_of(caller), end_of(server)) is None


def test_a_port_without_a_listener_has_no_user():
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        assert check_listener(end_of(bound)) is None


def test_another_user_is_refused_until_the_owner_names_it(monkeypatch):
    name = need_root()
    with strangers_call() as call:
        assert f"{TRUSTED_USERS_VARIABLE}={name}" in check_caller(*call)
        monkeypatch.setenv(TRUSTED_USERS_VARIABLE, "daemon,1")
        assert check_caller(*call)
        for value in (f"daemon, {name}", str(STRANGER_UID), "*"):
            monkeypatch.setenv(TRUSTED_USERS_VARIABLE, value)
            assert check_caller(*call) == ""


def test_the_user_of_sudo_is_trusted(monkeypatch):
    monkeypatch.setenv("SUDO_UID", str(STRANGER_UID))
    with strangers_call() as call:
        assert check_caller(*call) == ""


@pytest.mark.parametrize("bound", ["127.0.0.1", "::ffff:127.0.0.1"])
def test_another_users_port_is_called_only_if_it_is_a_service_of_systemd(bound, monkeypatch, tmp_path):
    with as_stranger():
        server = listen(bound)
    with server:
        assert f"belongs to the user {need_root()}" in check_listener(end_of(server))
        monkeypatch.setattr(local_users, "_DYNAMIC_USERS", tmp_path)
        (tmp_path / str(STRANGER_UID)).touch()
        assert check_listener(end_of(server)) == ""


def test_localhost_is_one_address():
    with listen("::1") as second:
        port = end_of(second).port
        assert choose_server("localhost", port) == end_of(second)
        with listen("127.0.0.1", port) as first:
            assert choose_server("localhost", port) == end_of(first)


def test_a_system_that_names_no_owners_refuses_all(monkeypatch, tmp_path):
    monkeypatch.setattr(socket_owners, "_ask_sock_diag", lambda *_: None)
    monkeypatch.setattr(socket_owners, "_TABLES", (tmp_path / "tcp",))
    with listen() as server, socket.create_connection(server.getsockname()) as caller:
        for refusal in (check_caller(end_of(caller), *server.getsockname()), check_listener(end_of(server))):
            assert f"{TRUSTED_USERS_VARIABLE}='*'" in refusal


@pytest.mark.slow
def test_a_user_outside_of_the_namespace_is_not_mistaken_for_nobody():
    need_program("unshare")
    in_namespace = ["unshare", "--user", "--map-user=65534"]
    if subprocess.run([*in_namespace, "true"], capture_output=True, check=False).returncode:
        pytest.skip("needs user namespaces")
    with as_stranger():
        server = listen()
    with server:
        code = f"from {local_users.__name__} import *; print(check_listener(choose_server(*{server.getsockname()})))"
        assert "outside of this container" in subprocess.check_output(
            [*in_namespace, sys.executable, "-c", code], text=True
        )
