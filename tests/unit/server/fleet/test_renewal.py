"""A worker's link over the years: a real aggregator port and real workers on loopback, in one event loop."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import os
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import grpc
import pytest
from cryptography import x509
from support.testbed.crowd import echo
from support.testbed.processes import free_port

from neurofed.doctor import link as doctor
from neurofed.errors import AccessError, ConfigError, CredentialsError, StorageError, UntrustedError
from neurofed.events.summary import worker_condition
from neurofed.health import require_serving
from neurofed.link import channels
from neurofed.link.enrolment import EnrolmentClient
from neurofed.link.proxy import find_proxy
from neurofed.link.renewal import store_renewal
from neurofed.security import ca, credentials
from neurofed.security.credentials import read_certificate
from neurofed.security.identity import Role, identify_peer
from neurofed.security.options import Security
from neurofed.security.pki import Pki
from neurofed.security.private import write_private
from neurofed.v1.fleet_pb2 import RenewCertificateRequest
from neurofed.v1.fleet_pb2_grpc import FleetServiceStub
from server.access import AggregatorPorts
from server.boards.ports import BoardPorts
from server.boards.registrars import AuthorityRegistrar, IssuerRegistrar
from server.boards.registry import BoardRegistry
from server.fleet.roster_file import encode_roster, load_roster
from server.fleet.service import FleetService
from server.web.attention import find_alerts
from worker.link.default_name import load_default_name
from worker.link.fleet_client import FleetClient, WorkerIdentity

SECOND = 1 / 86400
HOST = "agg.invalid"
"""Only the test's proxy knows this name."""


@pytest.fixture(autouse=True)
def _quick_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("server.fleet.service.HEARTBEAT_S", 0.2)
    monkeypatch.setattr("worker.link.fleet_client._FILES_INTERVAL_S", 0.1)
    monkeypatch.setattr("worker.link.fleet_client._REFUSED_BACKOFF_S", 0.2)
    monkeypatch.setattr("neurofed.link.renewal._RETRY_S", 0.1)


@pytest.fixture
def root(tmp_path: Path) -> Path:
    Pki.create(tmp_path / "pki", [HOST], ["board"])
    return tmp_path / "pki"


class _Federation:
    """An aggregator with the folder `server`, and the workers that a test starts."""

    def __init__(self, root: Path) -> None:
        self.root, self.pki, self.token = root, Pki(root), root.parent / "token"
        self.ports = AggregatorPorts(f"127.0.0.1:{free_port()}", Security(root / "server"))
        self.fleet = FleetService(certificates=self.ports.certificates, roster_file=root.parent / "roster.json")
        self.server = grpc.aio.server(interceptors=self.ports.interceptors, options=channels.OPTIONS)
        self.fleet.add_to(self.server)
        self.address, self.enrol_address = self.ports.open(self.server), f"127.0.0.1:{free_port()}"
        self.workers: list[asyncio.Task[None]] = []

    def start(self, folder: Path, *, serves: bool = False, host: str = "127.0.0.1") -> asyncio.Task[None]:
        security = Security(folder, renewed=self.root.parent / "state", check_dates=not serves)
        client = FleetClient(
            self.address.replace("127.0.0.1", host),
            WorkerIdentity(str(security.read_certificate_name()), "none", 1, (), serves=serves),
            echo,
            credentials=security.credentials(host),
            enrolment=EnrolmentClient(self.enrol_address, self.token, folder),
        )
        self.workers.append(asyncio.create_task(client.serve()))
        return self.workers[-1]

    def copy_to_board(self, name: str = "card") -> Path:
        return Path(shutil.copytree(self.root / "worker-board", self.root.parent / name))

    async def await_certificate(self, *others: x509.Certificate, name: str = "board") -> x509.Certificate:
        """Wait until a worker is connected with a certificate that is none of `others`."""
        while True:
            for worker in self.fleet.roster():
                if worker.name == name and worker.connected and worker.certificate not in others:
                    assert worker.certificate
                    return worker.certificate
            await asyncio.sleep(0.02)

    def list_near(self) -> set[str]:
        return {str(expiry) for expiry in self.fleet.list_expiries() if expiry.is_near}


def _run(root: Path, act: Callable[[_Federation], Awaitable[None]]) -> None:
    async def main() -> None:
        federation = _Federation(root)
        await federation.server.start()
        credentials = federation.ports.certificates.credentials
        registry = BoardRegistry(AuthorityRegistrar(root / "ca"), federation.ports.certificates, federation.fleet)
        enrolment = BoardPorts(federation.enrol_address, credentials, registry, always_enrols=True)
        await enrolment.start()
        try:
            await asyncio.wait_for(act(federation), 45)
        finally:
            for worker in federation.workers:
                worker.cancel()
            await asyncio.gather(*federation.workers, return_exceptions=True)
            await federation.server.stop(None)
            await federation.ports.close()
            await enrolment.close()

    asyncio.run(main())


async def _until(holds: Callable[[], object]) -> None:
    while not holds():
        await asyncio.sleep(0.02)


@pytest.mark.slow
@pytest.mark.parametrize("read_only", [False, True])
def test_a_worker_outlives_its_certificates_until_the_first_is_revoked(
    root: Path, read_only: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse_the_card(path: Path, data: bytes) -> None:
        if path.parent.name == "card":
            raise StorageError("Read-only file system")
        write_private(path, data)

    if read_only:  # root may write to any folder
        monkeypatch.setattr(credentials, "write_private", refuse_the_card)

    async def act(federation: _Federation) -> None:
        federation.pki.issue(Role.WORKER, "board", renew=True, days=6 * SECOND)
        card = federation.copy_to_board()
        seen, worker = [read_certificate(card / "tls.crt")], federation.start(card)
        while len(seen) < 5:
            seen.append(await federation.await_certificate(*seen))
        assert all(one.public_key() == seen[0].public_key() for one in seen)
        assert {ca.get_lifetime(one) for one in seen} == {timedelta(seconds=6)}
        assert (read_certificate(card / "tls.crt") == seen[0]) == read_only == (root.parent / "state").exists()
        worker.cancel()
        worker = federation.start(card)  # the first certificate has expired by now
        await federation.await_certificate(*seen)
        federation.pki.revoke([f"{seen[0].serial_number:x}"])
        with pytest.raises(AccessError, match=f"{seen[0].serial_number:x} of worker 'board' is revoked"):
            await worker
        revoked = Security(card, renewed=root.parent / "state").credentials("127.0.0.1")
        async with channels.aio_channel(federation.address, revoked) as channel:
            stub: Any = FleetServiceStub(channel)
            with pytest.raises(grpc.aio.AioRpcError, match="is revoked"):
                await stub.RenewCertificate(RenewCertificateRequest())

    _run(root, act)


@pytest.mark.slow
@pytest.mark.parametrize("commit", ["bbfda05", "56632f8"])
def test_released_certificates_work_and_renew_after_one_command(tmp_path: Path, commit: str) -> None:
    archive = ["git", "-C", str(Path(__file__).parents[4]), "archive", commit, "neurofed"]
    if not shutil.which("git") or (code := subprocess.run(archive, capture_output=True, check=False)).returncode:
        pytest.skip("needs a clone with the released commits")
    subprocess.run(["tar", "-x"], input=code.stdout, cwd=tmp_path, check=True)
    init = [sys.executable, "-m", "neurofed", "provision", "init", "pki", "--worker", "board"]
    subprocess.run(init, cwd=tmp_path, env={**os.environ, "PYTHONPATH": str(tmp_path)}, check=True)
    root = tmp_path / "pki"
    assert not (root / "server/issuer.crt").exists()

    async def act(federation: _Federation) -> None:
        card, spare = federation.copy_to_board(), federation.copy_to_board("spare")
        worker = federation.start(card)
        first = await federation.await_certificate()
        assert first == read_certificate(spare / "tls.crt")
        await asyncio.sleep(1)  # certificates count in seconds
        federation.pki.renew()
        renewed = identify_peer(await federation.await_certificate(first))
        assert renewed
        assert renewed.first_serial == f"{first.serial_number:x}"
        assert (card / "ca.crt").read_bytes() == (root / "ca/ca.crt").read_bytes() != (spare / "ca.crt").read_bytes()
        async with channels.aio_channel(federation.address, Security(spare).credentials("127.0.0.1")) as channel:
            stub: Any = FleetServiceStub(channel)
            assert (await stub.RenewCertificate(RenewCertificateRequest())).chain, "an old copy still connects"
        federation.pki.revoke(["board"])
        with pytest.raises(AccessError):
            await worker

    _run(root, act)


def test_a_worker_stores_no_certificate_that_would_lock_it_out(root: Path, tmp_path: Path) -> None:
    Pki(root).issue(Role.WORKER, "other")
    Pki.create(tmp_path / "foreign", [], ["board"])

    async def renew(pki_root: Path, name: str) -> Any:
        Pki(pki_root).issue(Role.WORKER, name, renew=True, days=0)
        certificate = read_certificate(pki_root / f"worker-{name}/tls.crt")
        ports, peer = AggregatorPorts("127.0.0.1:0", Security(pki_root / "server")), identify_peer(certificate)
        assert ports.certificates
        assert peer
        return ports.certificates.renew(peer, certificate)

    own = Security(root / "worker-board").credentials("127.0.0.1")
    assert own
    for pki_root, name, hint in ((root, "other", "another key"), (tmp_path / "foreign", "board", "this worker's CA")):
        with pytest.raises(CredentialsError, match=hint):
            store_renewal(own, asyncio.run(renew(pki_root, name)))
    assert own.reload() is own
    shutil.copy(tmp_path / "foreign/server/issuer.key", root / "server")
    with pytest.raises(CredentialsError, match="provision renew"):
        asyncio.run(renew(root, "other"))


@pytest.mark.slow
def test_every_certificate_raises_an_alert_that_clears(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    root, create = tmp_path / "pki", ca.CertificateAuthority.create
    with monkeypatch.context() as patch:
        patch.setattr(ca.CertificateAuthority, "create", lambda: create(29))
        Pki.create(root, [], ["board"], days=29).issue(Role.SERVER, "relay", relay=True)

    async def act(federation: _Federation) -> None:
        federation.pki.issue(Role.OPERATOR, "alice", days=31)
        federation.start(federation.copy_to_board())
        first = await federation.await_certificate()
        holders = {"server server", "server relay", "operator operator", "viewer viewer", "worker board"}
        assert federation.list_near() == {"authority ca", "issuer workers", *holders}
        alerts = find_alerts([], None, tmp_path, expiries=federation.fleet.list_expiries())
        assert any("certificate" in line["summary"] and "and 2 more" in line["summary"] for line in alerts)
        (tmp_path / "fleet.json").write_bytes(encode_roster(federation.fleet.roster()))
        assert load_roster(tmp_path / "fleet.json", None)["board"].certificate == first, "also of an absent board"
        await asyncio.sleep(1)  # certificates count in seconds
        federation.pki.renew()
        await federation.await_certificate(first)
        assert federation.list_near() == set()

    monkeypatch.setattr("neurofed.link.renewal._MAX_PAUSE_S", 0.2)
    _run(root, act)


@pytest.mark.slow
def test_a_fresh_token_brings_a_new_key_and_readmits_a_serving_worker(
    root: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def act(federation: _Federation) -> None:
        card, pki = federation.copy_to_board(), federation.pki
        worker = federation.start(card, serves=True)
        first = await federation.await_certificate()
        pki.token("board", timedelta(hours=1), federation.token)
        second = await federation.await_certificate(first)
        assert second.public_key() != first.public_key()
        pki.revoke(["board"])
        await _until(lambda: "cannot join: the certificate" in caplog.text)
        (card / "tls.crt").unlink()
        await asyncio.to_thread(EnrolmentClient(federation.enrol_address, federation.token, card).prepare)
        assert read_certificate(card / "tls.crt") == second, "the used token does not undo the revocation"
        federation.token.unlink()
        pki.token("board", timedelta(hours=1), federation.token)
        await federation.await_certificate(first, second)
        assert not worker.done()

    _run(root, act)


def test_an_old_token_beside_a_valid_certificate_calls_nobody(root: Path, caplog: pytest.LogCaptureFixture) -> None:
    folder, token = root / "worker-board", root.parent / "token"
    Pki(root).token("board", timedelta(hours=-1), token)
    enrolment = EnrolmentClient(f"127.0.0.1:{free_port()}", token, folder)
    enrolment.prepare()
    assert enrolment.use_fresh_token() is None
    assert caplog.text.count("the certificate stays: it expired at") == 1
    assert {path.name for path in folder.iterdir()} == {"ca.crt", "tls.crt", "tls.key"}


@pytest.mark.slow
def test_a_cloned_card_joins_by_the_advice_that_it_gets(root: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def act(federation: _Federation) -> None:
        federation.start(federation.copy_to_board())
        original = await federation.await_certificate()
        federation.token = root.parent / "token of the clone"
        clone = federation.start(federation.copy_to_board("clone"), serves=True)
        await _until(lambda: "cannot join: a worker named 'board' is already connected" in caplog.text)
        assert "with a --token-file for a new name" in caplog.text
        federation.pki.token("second", timedelta(hours=1), federation.token)
        assert (await federation.await_certificate(name="second")).public_key() != original.public_key()
        assert await federation.await_certificate() == original
        assert caplog.text.count("refused a second worker from") == 1
        assert not clone.done()

    _run(root, act)


@contextlib.asynccontextmanager
async def _run_proxy(ports: set[str], login: bytes) -> AsyncIterator[str]:
    """Context manager: a proxy that tunnels to `HOST` at these ports of the loopback interface, and to nothing else."""

    async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError), contextlib.closing(target):
            while data := await source.read(1 << 16):
                target.write(data)

    async def tunnel(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            head = await reader.readuntil(b"\r\n\r\n")
            host, _, port = head.split()[1].decode().rpartition(":")
            if host != HOST or port not in ports or base64.b64encode(login) not in head:
                writer.write(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
                return
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", int(port))
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    async with await asyncio.start_server(tunnel, "127.0.0.1", 0) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        server.close()


@pytest.mark.slow
def test_a_board_behind_a_proxy_enrols_joins_and_learns_of_faults(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def act(federation: _Federation) -> None:
        main, enrol = (one.replace("127.0.0.1", HOST) for one in (federation.address, federation.enrol_address))
        async with _run_proxy({one.rpartition(":")[2] for one in (main, enrol)}, b"pi:p@ss") as proxy:
            monkeypatch.setenv("NEUROFED_PROXY", f"http://pi:p%40ss@{proxy}")
            federation.pki.token("remote", timedelta(hours=1), federation.token)
            await asyncio.to_thread(EnrolmentClient(enrol, federation.token, root.parent / "remote").prepare)
            worker = federation.start(root.parent / "remote", host=HOST)
            await federation.await_certificate(name="remote")
            worker.cancel()
            assert (await asyncio.to_thread(doctor.check_port, main)).level == "ok"
            assert doctor.check_name(main).level == "ok"
            Pki.create(root.parent / "foreign", [], [])
            with pytest.raises(UntrustedError, match="cannot verify"):
                await asyncio.to_thread(require_serving, main, Security(root.parent / "foreign/viewer"))
            monkeypatch.setenv("NEUROFED_PROXY", f"http://pi:wrong@{proxy}")
            text = (await asyncio.to_thread(doctor.check_trust, main, Security(root / "viewer"))).text
            assert f"through the proxy {proxy}" in text
            assert "407" in text
            assert "wrong" not in text

    _run(root, act)


@pytest.mark.parametrize("text", ["socks5://proxy:1080", "http://pi:secret@proxy:port", "http://pi:sec/ret@proxy"])
def test_a_malformed_proxy_is_refused_without_its_password(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NEUROFED_PROXY", text)
    assert find_proxy("127.0.0.1") is None
    with pytest.raises(ConfigError, match="NEUROFED_PROXY") as refused:
        find_proxy(HOST)
    assert text not in str(refused.value)


@pytest.mark.slow
def test_only_the_aggregator_judges_when_a_certificate_starts(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ca, "_CLOCK_SKEW_MARGIN", -timedelta(days=1))
    folder = Pki(root).issue(Role.WORKER, "tomorrow")
    assert Security(folder).credentials(HOST)

    async def act(federation: _Federation) -> None:
        with pytest.raises(UntrustedError, match=r"refused this certificate.*clock"):
            await federation.start(folder)

    _run(root, act)


@pytest.mark.slow
def test_a_board_gets_certificates_for_a_slow_clock_from_an_earlier_federation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(ca, "_EPOCH", datetime.now(UTC) - timedelta(days=1))
        patch.setattr(ca, "_CLOCK_SKEW_MARGIN", timedelta(days=1))
        pki = Pki.create(tmp_path / "pki", [HOST], ["board"])
    card = Path(shutil.copytree(tmp_path / "pki/worker-board", tmp_path / "card"))
    assert tmp_path / "pki/server" in pki.renew()
    assert pki.renew() == []

    async def act(federation: _Federation) -> None:
        first = read_certificate(card / "tls.crt")
        federation.start(card)
        await federation.await_certificate(first)

    _run(tmp_path / "pki", act)
    for file in ("card/ca.crt", "pki/server/tls.crt", "pki/viewer/tls.crt"):
        assert read_certificate(tmp_path / file).not_valid_before_utc == datetime(1970, 1, 1, tzinfo=UTC), file


@pytest.mark.parametrize("own_folder", [False, True])
def test_a_board_keeps_its_name_when_its_host_name_changes(
    tmp_path: Path, own_folder: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    for host_name in ("raspberry pi", "gate"):
        monkeypatch.setattr("socket.gethostname", lambda name=host_name: name)
        assert load_default_name(tmp_path / "state" if own_folder else None) == "raspberry-pi"
    (tmp_path / "machine-id").write_text("another machine with the same home folder")
    monkeypatch.setattr("worker.link.default_name._MACHINE_ID_FILE", tmp_path / "machine-id")
    assert load_default_name(None) == "gate"


@pytest.mark.slow
def test_a_drained_board_can_be_forgotten_and_still_be_removed_after_restarts(root: Path) -> None:
    async def act(federation: _Federation) -> None:
        certificates = federation.ports.certificates

        def restart(fleet: FleetService) -> FleetService:
            fleet.save()
            return FleetService(certificates=certificates, roster_file=root.parent / "roster.json")

        worker = federation.start(federation.copy_to_board())
        certificate = await federation.await_certificate()
        federation.fleet.drain("maintenance")
        await worker
        fleet = restart(federation.fleet)
        assert list(map(worker_condition, fleet.entries())) == ["left"]
        assert fleet.forget("board")
        fleet = restart(restart(fleet))
        assert fleet.entries() == []
        BoardRegistry(IssuerRegistrar(certificates), certificates, fleet).remove("board")
        assert certificates.is_revoked(certificate)
        assert restart(fleet).forgotten == {}

    _run(root, act)


@pytest.mark.slow
def test_an_invitation_for_many_is_used_again_only_for_another_host_name(root: Path) -> None:
    async def act(federation: _Federation) -> None:
        card, authority = federation.copy_to_board(), federation.pki.ca
        token = authority.tokens.new("hall", timedelta(hours=1), authority.pem.decode(), uses=9)
        client = EnrolmentClient(federation.enrol_address, federation.token, card)
        for host, new_name in (("pi-a", "pi-a"), ("pi-a", None), ("pi-b", "pi-b"), ("pi-b", None)):
            replace(token, name=host).write(federation.token)
            assert await asyncio.to_thread(client.use_fresh_token) == new_name
        (card / "token-name.sha256").unlink()  # as after an upgrade from 0.7
        assert await asyncio.to_thread(client.use_fresh_token) is None

    _run(root, act)
