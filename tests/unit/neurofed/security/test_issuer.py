"""The issuer makes workers and nobody else, and `provision renew` keeps a federation valid: real TLS on loopback."""

from __future__ import annotations

import contextlib
import socket
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc
import pytest

from neurofed.errors import ConfigError
from neurofed.link import channels
from neurofed.security import ca
from neurofed.security.ca import CertificateAuthority, cert_pem, key_pem, new_key
from neurofed.security.credentials import CredentialFiles, Credentials, read_certificate, read_key
from neurofed.security.identity import Peer, Role, build_subject
from neurofed.security.pki import Pki
from neurofed.security.private import write_private


def _load(folder: Path) -> Credentials:
    return CredentialFiles(folder / "ca.crt", folder / "tls.crt", folder / "tls.key").load()


def _sign_with_issuer(root: Path, role: Role, name: str = "board.1") -> Credentials:
    issuer = CertificateAuthority(read_certificate(root / "server/issuer.crt"), read_key(root / "server/issuer.key"))
    key, folder = new_key(), root.parent / f"made-{role}"
    certificate = issuer.issue(role, name, key.public_key(), ["127.0.0.1"])
    if role is Role.WORKER:
        certificate = issuer.renew(Peer(role, name, "1", datetime.now(UTC)), key.public_key(), timedelta(days=1))
    write_private(folder / "ca.crt", (root / "ca/ca.crt").read_bytes())
    write_private(folder / "tls.crt", cert_pem(certificate) + cert_pem(issuer.certificate))
    write_private(folder / "tls.key", key_pem(key))
    return _load(folder)


@contextlib.contextmanager
def _serve(credentials: Credentials) -> Iterator[str]:
    server = grpc.server(ThreadPoolExecutor(1))
    port = server.add_secure_port("127.0.0.1:0", credentials.for_server())
    server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        server.stop(None).wait()


def _passes_grpc(address: str, client: Credentials) -> bool:
    with channels.channel(address, client) as channel, pytest.raises(grpc.RpcError) as answer:
        channel.unary_unary("/none/None", bytes, bytes)(b"", timeout=30)
    assert answer.value.code() in (grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.UNAVAILABLE)
    return answer.value.code() is grpc.StatusCode.UNIMPLEMENTED


def _passes_https(server: ssl.SSLContext, client: Credentials) -> bool:
    assert client.files
    context = ssl.create_default_context(cadata=client.ca.decode())
    context.load_cert_chain(*client.files)
    near, far = socket.socketpair()
    with ThreadPoolExecutor(2) as threads:
        sides = [
            threads.submit(server.wrap_socket, far, server_side=True),
            threads.submit(context.wrap_socket, near, server_hostname="127.0.0.1"),
        ]
    connected = [side.result() for side in sides if not side.exception()]
    for connection in connected:
        connection.close()
    return len(connected) == len(sides)


def _judge(server: Credentials, client: Credentials) -> set[bool]:
    """Whether gRPC and HTTPS, which have different TLS libraries, accept a pair."""
    with _serve(server) as address:
        return {_passes_grpc(address, client), _passes_https(server.for_https(require_client=True), client)}


@pytest.mark.parametrize("role", [Role.WORKER, Role.OPERATOR, Role.VIEWER])
def test_the_issuer_makes_no_client_but_a_worker(root: Path, role: Role) -> None:
    assert _judge(_load(root / "server"), _sign_with_issuer(root, role)) == {role is Role.WORKER}


@pytest.mark.parametrize("subject_role", [Role.SERVER, Role.WORKER])
def test_the_issuer_makes_no_aggregator(root: Path, subject_role: Role, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ca, "build_subject", lambda _, name: build_subject(subject_role, name))
    assert _judge(_sign_with_issuer(root, Role.SERVER), _load(root / "worker-board-1")) == {False}


def test_only_the_aggregator_and_relays_get_an_issuer_and_nobody_the_authoritys_key(root: Path, pki: Pki) -> None:
    pki.issue(Role.SERVER, "camera")
    pki.issue(Role.SERVER, "relay", relay=True)
    assert {path.parent.name for path in root.glob("*/issuer.key")} == {"server", "server-relay"}
    secret = (root / "ca/ca.key").read_bytes()
    assert [path.parent.name for path in root.glob("*/*.*") if secret in path.read_bytes()] == ["ca"]
    with pytest.raises(ConfigError, match="--relay is only for the role server"):
        pki.issue(Role.WORKER, "board-9", relay=True)


def test_what_cannot_renew_itself_lasts_as_long_as_the_authority(root: Path, pki: Pki) -> None:
    pki.issue(Role.OPERATOR, "alice")
    days = {p.name: round((p.expires - datetime.now(UTC)) / timedelta(days=1)) for p in pki.ca.list_issued()}
    assert days == {"server": 3650, "operator": 3650, "viewer": 3650, "alice": 365, "board-1": 365, "board-2": 365}
    assert pki.renew() == [], "nothing is due"


@pytest.mark.slow
def test_an_authority_near_its_end_is_extended_and_old_copies_still_fit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    root, create = tmp_path / "pki", CertificateAuthority.create
    with monkeypatch.context() as patch:
        patch.setattr(CertificateAuthority, "create", lambda: create(20))
        pki = Pki.create(root, [], ["board"])
    pki.issue(Role.OPERATOR, "guest", days=2)
    keys = {path: path.read_bytes() for path in root.glob("*/*.key")}
    worker, guest = _sign_with_issuer(root, Role.WORKER), (root / "operator-guest/tls.crt").read_bytes()
    assert root / "ca" in pki.renew()
    for file in ("ca/ca.crt", "server/issuer.crt", "server/tls.crt", "operator/tls.crt", "viewer/ca.crt"):
        assert read_certificate(root / file).not_valid_after_utc > datetime.now(UTC) + timedelta(days=3649), file
    assert {path: path.read_bytes() for path in keys} == keys
    assert (root / "operator-guest/tls.crt").read_bytes() == guest
    assert _judge(_load(root / "server"), worker) == {True}
    assert pki.renew() == []


def test_provision_renews_no_revoked_certificate(root: Path, pki: Pki) -> None:
    for role, name in ((Role.WORKER, "board-1"), (Role.VIEWER, "viewer"), (Role.OPERATOR, "operator")):
        pki.issue(role, name, renew=True, days=-0.001)
    pki.revoke(["board-1", "viewer"])
    assert pki.renew() == [root / "operator"]
    with pytest.raises(ConfigError, match="is revoked"):
        pki.issue(Role.WORKER, "board-1", renew=True)


@pytest.mark.slow
def test_open_ports_take_a_replaced_certificate(root: Path, pki: Pki) -> None:
    pki.issue(Role.SERVER, "server", renew=True, days=-0.001)
    server, client = _load(root / "server"), _load(root / "operator")
    https = server.for_https(require_client=True)
    with _serve(server) as address:
        assert {_passes_grpc(address, client), _passes_https(https, client)} == {False}
        pki.renew()
        assert {_passes_grpc(address, _load(root / "viewer")), _passes_https(https, client)} == {True}
        (root / "server/tls.crt").write_text("half a copy")
        assert {_passes_grpc(address, _load(root / "worker-board-1")), _passes_https(https, client)} == {True}
