"""Identity and security with real certificates, sockets and processes."""

from __future__ import annotations

import json
import re
import shutil
import ssl
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import timedelta
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding
from support.testbed.processes import free_port

from neurofed.link import channels
from neurofed.security.ca import new_key
from neurofed.security.credentials import Credentials
from neurofed.security.identity import Role, build_subject
from neurofed.security.options import Security
from neurofed.security.pki import Pki
from neurofed.security.tokens import JoinToken
from neurofed.v1 import enrol_pb2, fleet_pb2
from neurofed.v1.enrol_pb2_grpc import EnrolServiceStub
from neurofed.v1.fleet_pb2_grpc import FleetServiceStub
from neurofed.version import __version__

pytestmark = pytest.mark.e2e

TINY = ("--preset", "tiny", "--seed", "3", "--workers", "2", "--local-steps", "2")


@pytest.fixture
def root(federation: Any) -> Path:
    """What `neurofed provision init` makes."""
    done = federation.command("provision", "init", "pki", "--worker", "worker-0", "--worker", "worker-1")
    assert done.returncode == 0, done.stderr
    return Path(federation.folder / "pki")


@pytest.fixture
def pki(root: Path) -> Pki:
    """Its keeper."""
    return Pki(root)


def _start(federation: Any, *options: str) -> Any:
    return federation.start_server("--out", "runs", "--tls-dir", "pki/server", *options)


def _start_with_enrolment(federation: Any) -> str:
    """Start an aggregator that enrols; returns where."""
    server = _start(federation, "--enrol-dir", "pki/ca", "--enrol-listen", "127.0.0.1:0")
    found = re.search(r"enrolling workers at (\S+)", federation.log_of(server))
    assert found
    return found[1]


def _join(federation: Any, folder: str, *options: str) -> tuple[str, ...]:
    return ("worker", "join", federation.address, "--tls-dir", folder, "--give-up-after-s", "1", *options)


def _assert_ends(done: Any, code: int, hint: str) -> None:
    """One line says why, and the exit code does."""
    lines = [line for line in done.stderr.splitlines() if " INFO " not in line]
    assert done.returncode == code, done.stderr
    assert len(lines) == 1, done.stderr
    assert hint in lines[0]


@pytest.fixture
def channel(federation: Any, root: Path) -> Iterator[Callable[[str], grpc.Channel]]:
    """Makes channels to the aggregator with the credentials of a folder."""
    opened: list[grpc.Channel] = []

    def make(folder: str) -> grpc.Channel:
        opened.append(channels.channel(federation.address, Security(root / folder).credentials("127.0.0.1")))
        return opened[-1]

    yield make
    for each in opened:
        each.close()


def test_a_run_over_mutual_tls_gives_the_weights_of_a_plain_one(
    federation: Any, pki: Pki, monkeypatch: pytest.MonkeyPatch
) -> None:
    plain = federation.train(*TINY, run_id="plain")
    for process in federation.processes:  # a folder of runs has one aggregator
        process.terminate()
        process.wait()
    enrolment = _start_with_enrolment(federation)
    pki.revoke(["worker-1"])
    pki.token("worker-1", timedelta(hours=1), federation.folder / "token")
    joined = [
        federation.start(*_join(federation, "pki/worker-worker-0")),
        federation.start(*_join(federation, "new/board", "--token-file", "token", "--enrol-address", enrolment)),
    ]
    operator = ("--address", federation.address, "--tls-dir", "pki/operator")
    submitted = federation.command("submit", *operator, *TINY, "--run-id", "secured")
    assert submitted.returncode == 0, submitted.stderr
    monkeypatch.setenv("NEUROFED_TLS_DIR", "pki/viewer")
    watched = federation.command("monitor", "secured", "--address", federation.address)
    assert watched.returncode == 0, watched.stderr + "".join(federation.log_of(worker) for worker in joined)
    secured = federation.report("secured")["rounds"]
    assert [view["model_sha256"] for view in secured] == [view["model_sha256"] for view in plain["rounds"]]


@pytest.mark.slow
def test_who_is_revoked_while_connected_is_put_out_and_the_others_stay(federation: Any, root: Path) -> None:
    _start(federation)
    workers = [federation.start(*_join(federation, f"pki/worker-worker-{k}")) for k in range(2)]
    for worker in workers:
        federation.wait_for_join(worker)
    revoked = federation.command("provision", "revoke", "pki", "worker-1", "--json")
    (entry,) = json.loads(revoked.stdout)["revoked"]
    assert workers[1].wait(60) == 53
    last = federation.log_of(workers[1]).splitlines()[-1]
    assert last.startswith("neurofed: ")
    assert f"{entry['serial']} of worker 'worker-1' is revoked" in last
    assert workers[0].poll() is None
    again = federation.command(*_join(federation, "pki/worker-worker-1"))
    _assert_ends(again, 53, "is revoked")


def test_a_worker_has_no_name_but_that_in_its_certificate(federation: Any, channel: Any) -> None:
    _start(federation)
    _assert_ends(
        federation.command(*_join(federation, "pki/worker-worker-0", "--name", "worker-1")), 53, "--name worker-0"
    )
    first, second = (FleetServiceStub(channel(f"worker-worker-{k}")) for k in range(2))
    request = fleet_pb2.JoinRequest(name="worker-0", version=__version__, instance="test")
    session = first.Join(request, timeout=20).session
    hello = fleet_pb2.WorkRequest(hello=fleet_pb2.Hello(session=session))
    with pytest.raises(grpc.RpcError) as stolen:
        next(second.Work(iter([hello]), timeout=20))
    assert stolen.value.code() is grpc.StatusCode.PERMISSION_DENIED


@pytest.mark.slow
def test_roles_are_kept_apart(federation: Any, channel: Any) -> None:
    _start(federation)
    who = ("--address", federation.address, "--tls-dir")
    assert federation.command("runs", *who, "pki/operator").returncode == 0
    _assert_ends(federation.command("submit", *who, "pki/viewer", *TINY), 53, "role operator")
    _assert_ends(federation.command("runs", *who, "pki/worker-worker-0"), 53, "role operator")
    _assert_ends(federation.command("monitor", *who, "pki/worker-worker-0"), 53, "role operator or viewer")
    _assert_ends(federation.command(*_join(federation, "pki/operator", "--name", "worker-0")), 53, "role worker")
    watching = federation.command("monitor", "nothing", *who, "pki/viewer")
    assert watching.returncode == 32, "a viewer may ask, there is no such run"


@pytest.mark.slow
def test_who_does_not_trust_whom_is_said(federation: Any, root: Path) -> None:
    _start(federation)
    who = ("--address", federation.address)
    assert federation.command("provision", "init", "others", "--worker", "worker-0").returncode == 0
    untrusted = ("--tls-dir", "others/operator")
    _assert_ends(federation.command("runs", *who, *untrusted), 52, "cannot verify the certificate")
    _assert_ends(
        federation.command("runs", *who, *untrusted, "--tls-ca", "pki/ca/ca.crt"), 52, "refused this certificate"
    )
    _assert_ends(federation.command("runs", *who), 52, "requires TLS: use --tls-dir")
    _assert_ends(federation.command(*_join(federation, "others/worker-worker-0")), 52, "cannot verify the certificate")
    plain_join = ("worker", "join", federation.address, "--give-up-after-s", "1")
    _assert_ends(federation.command(*plain_join), 52, "requires TLS: use --tls-dir")
    federation.start_server("--out", "plain-runs")
    who = ("--address", federation.address)
    _assert_ends(federation.command("runs", *who, "--tls-dir", "pki/operator"), 52, "does not use TLS")
    _assert_ends(federation.command(*_join(federation, "pki/worker-worker-0")), 52, "does not use TLS")


def test_files_that_do_not_count_stop_the_start(federation: Any, root: Path, pki: Pki) -> None:
    for folder, command in (
        ("server", ("server", "--listen", "127.0.0.1:0", "--tls-dir", "pki/server")),
        ("worker-worker-0", ("worker", "join", "127.0.0.1:1", "--tls-dir", "pki/worker-worker-0")),
        ("operator", ("runs", "--address", "127.0.0.1:1", "--tls-dir", "pki/operator")),
    ):
        (root / folder / "tls.key").chmod(0o644)
        _assert_ends(federation.command(*command), 51, f"mode 0644: chmod 600 pki/{folder}/tls.key")
        (root / folder / "tls.key").chmod(0o600)
    pki.issue(Role.SERVER, "server", renew=True, days=0)
    expired = federation.command("server", "--listen", "127.0.0.1:0", "--tls-dir", "pki/server")
    _assert_ends(expired, 51, "--renew")


def test_plain_text_leaves_this_machine_only_when_it_is_spelled_out(federation: Any) -> None:
    for command in (
        ("server", "--listen", "0.0.0.0:0"),
        ("run", *TINY, "--listen", "0.0.0.0:0"),
        ("worker", "join", "10.0.0.5:9050"),
        ("runs", "--address", "agg.example:9050"),
    ):
        _assert_ends(federation.command(*command), 10, "or --insecure to do without TLS")
    server = federation.start_server("--out", "runs", "--insecure", listen="0.0.0.0:0")
    assert "WARNING" in federation.log_of(server)
    assert "no TLS with 0.0.0.0" in federation.log_of(server)


@pytest.mark.slow
def test_a_join_token_counts_once_for_its_name_and_its_time(federation: Any, root: Path, pki: Pki) -> None:
    enrolment = _start_with_enrolment(federation)
    hours = {"good": 1, "late": -1, "readable": 1}
    for name, lifetime in hours.items():
        pki.token("worker-0", timedelta(hours=lifetime), federation.folder / name)
    (federation.folder / "readable").chmod(0o644)
    Pki.create(federation.folder / "others", [], []).token(
        "worker-0", timedelta(hours=1), federation.folder / "foreign"
    )

    def join(token: str, folder: str) -> Any:
        return federation.command(
            *_join(federation, folder, "--token-file", token, "--enrol-address", enrolment, "--name", "worker-1")
        )

    enrolled = join("good", "first")
    assert enrolled.returncode == 53, "it has a certificate, and a name that is not in it"
    for path in (federation.folder / "first").iterdir():
        assert path.stat().st_mode & 0o777 == 0o600
    _assert_ends(join("good", "second"), 54, "was already used")
    _assert_ends(join("late", "third"), 54, "expired at")
    _assert_ends(join("readable", "fourth"), 51, "mode 0644")
    _assert_ends(join("foreign", "fifth"), 52, "cannot verify the certificate")
    (federation.folder / "first" / "tls.crt").unlink()
    assert join("good", "first").returncode == 53, "the answer was lost, the key is the same"
    assert {"tls.key"} == {path.name for path in (federation.folder / "second").iterdir()}
    shutil.rmtree(federation.folder / "first")
    _assert_ends(join("good", "first"), 54, "was already used")


def test_a_new_token_replaces_a_certificate_that_has_expired(federation: Any, root: Path, pki: Pki) -> None:
    enrolment = _start_with_enrolment(federation)
    pki.issue(Role.WORKER, "worker-0", renew=True, days=0)
    join = _join(federation, "pki/worker-worker-0", "--token-file", "token", "--enrol-address", enrolment)
    _assert_ends(federation.command(*join), 51, "join with a new token")
    pki.token("worker-0", timedelta(hours=1), federation.folder / "token")
    federation.wait_for_join(federation.start(*join))


def _csr(name: str, *, valid: bool = True) -> bytes:
    request = x509.CertificateSigningRequestBuilder().subject_name(build_subject(Role.OPERATOR, name))
    der = bytearray(request.sign(new_key(), hashes.SHA256()).public_bytes(Encoding.DER))
    der[-1] ^= not valid
    return bytes(der)


def test_the_enrolment_port_gives_a_worker_its_certificate_and_nothing_else(
    federation: Any, root: Path, pki: Pki
) -> None:
    enrolment = _start_with_enrolment(federation)
    pki.token("worker-9", timedelta(hours=1), federation.folder / "token")
    token = JoinToken.read(federation.folder / "token")
    with channels.channel(enrolment, Credentials(pki.ca.pem)) as channel:

        def refusal(secret: str, csr: bytes) -> grpc.StatusCode:
            with pytest.raises(grpc.RpcError) as refused:
                EnrolServiceStub(channel).Enrol(enrol_pb2.EnrolRequest(token=secret, csr=csr), timeout=20)
            code: grpc.StatusCode = refused.value.code()
            return code

        assert refusal(token.secret, _csr("operator")) is grpc.StatusCode.UNAUTHENTICATED
        assert refusal("guess", _csr("worker-9")) is grpc.StatusCode.UNAUTHENTICATED
        assert refusal(token.secret, _csr("worker-9", valid=False)) is grpc.StatusCode.INVALID_ARGUMENT
        assert refusal(token.secret, b"\x30\x80") is grpc.StatusCode.INVALID_ARGUMENT
        assert refusal(token.secret, b"\0" * 100_000) is grpc.StatusCode.RESOURCE_EXHAUSTED
        request = enrol_pb2.EnrolRequest(token=token.secret, csr=_csr("worker-9"))
        certificate = x509.load_pem_x509_certificate(EnrolServiceStub(channel).Enrol(request, timeout=20).certificate)
        assert certificate.subject == build_subject(Role.WORKER, "worker-9"), (
            "the role asked for is not the worker's to say"
        )
        with pytest.raises(grpc.RpcError) as other:
            FleetServiceStub(channel).Join(fleet_pb2.JoinRequest(name="worker-9"), timeout=20)
        assert other.value.code() is grpc.StatusCode.UNIMPLEMENTED


@pytest.mark.slow
def test_ports_of_a_worker_stay_open_through_expiry_renewal_and_revocation(
    federation: Any, root: Path, pki: Pki
) -> None:
    _start(federation)
    pki.issue(Role.WORKER, "worker-0", renew=True, days=0)
    port, metrics_port, folder = free_port(), free_port(), root / "worker-worker-0"
    ports = ("--serve", str(port), "--metrics", str(metrics_port), "--state-dir", "state")
    worker = federation.start("worker", "join", federation.address, "--tls-dir", str(folder), *ports)
    viewer = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    viewer.check_hostname, viewer.verify_mode = False, ssl.CERT_NONE  # a worker's certificate names no host
    viewer.load_cert_chain(root / "viewer/tls.crt", root / "viewer/tls.key")

    def read_ports(expected_log: str) -> tuple[x509.Certificate, str]:
        federation.wait_until(lambda: expected_log in federation.log_of(worker), expected_log)
        with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as predictions:
            predictions.request("GET", "/health")
            assert json.load(predictions.getresponse())
        with closing(HTTPSConnection("127.0.0.1", metrics_port, timeout=60, context=viewer)) as metrics:
            metrics.request("GET", "/metrics")
            shown = x509.load_der_x509_certificate(metrics.sock.getpeercert(binary_form=True) or b"")
            return shown, metrics.getresponse().read().decode()

    _, text = read_ports("expired at")
    assert 'neurofed_certificate_expiring{name="worker-0",role="worker"} 1.0' in text
    assert 'neurofed_certificate_expiring{name="ca",role="authority"} 0.0' in text
    pki.issue(Role.WORKER, "worker-0", renew=True, days=15 / 86400)
    assert "issuer" in read_ports("renewed the certificate")[0].issuer.rfc4514_string()
    pki.revoke(["worker-0"])
    federation.wait_until(lambda: federation.log_of(worker).count("cannot join") > 1, "the refusal")
    read_ports("is revoked")
    assert worker.poll() is None


@pytest.mark.slow
def test_a_relay_and_its_worker_renew_and_train_through_it(federation: Any, root: Path, pki: Pki) -> None:
    _start(federation)
    pki.issue(Role.SERVER, "hall", relay=True)
    for name in ("worker-0", "worker-1"):
        pki.issue(Role.WORKER, name, renew=True, days=24 / 86400)
    below = f"127.0.0.1:{free_port()}"
    own = ("--tls-dir", "pki/worker-worker-0", "--listen-tls-dir", "pki/server-hall", "--listen", below)
    both = [
        federation.start("relay", federation.address, "--name", "worker-0", "--workers", "1", *own),
        federation.start("worker", "join", below, "--tls-dir", "pki/worker-worker-1", "--state-dir", "state"),
    ]
    for process in both:
        federation.wait_until(lambda one=process: "renewed the certificate until" in federation.log_of(one), "renewal")
    operator = ("--address", federation.address, "--tls-dir", "pki/operator")
    run = ("--preset", "tiny", "--workers", "1", "--rounds", "1", "--local-steps", "1", "--strategy", "tree")
    assert federation.command("submit", *operator, *run, "--run-id", "tree").returncode == 0
    assert federation.report("tree")["state"] == "completed"
