"""Addresses as people write them, and what failed calls are in our words."""

from __future__ import annotations

import asyncio
import logging
import socket
import subprocess
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from neurofed.client import AggregatorClient
from neurofed.errors import ConfigError, UnreachableError
from neurofed.health import require_serving
from neurofed.link.channels import join_address, split_address
from neurofed.link.enrolment import EnrolmentClient
from neurofed.security.options import Security
from neurofed.security.pki import Pki
from worker.link.fleet_client import FleetClient, WorkerIdentity


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("127.0.0.1:9051", "127.0.0.1", 9051),
        ("board-7.lab:0", "board-7.lab", 0),
        ("aggregator", "aggregator", 9050),
        ("::1", "::1", 9050),
        ("[::1]", "::1", 9050),
        ("[::1]:9051", "::1", 9051),
        ("::1:9051", "::1", 9051),
        ("::1:0", "::1", 0),
        (":::9051", "::", 9051),
        ("2001:db8::7", "2001:db8::7", 9050),
        ("2001:db8::1:7", "2001:db8::1:7", 9050),
        ("[2001:db8::1]:7", "2001:db8::1", 7),
        ("2001:db8::1:abcd", "2001:db8::1:abcd", 9050),
        ("1:2:3:4:5:6:7:8000", "1:2:3:4:5:6:7:8000", 9050),
        ("fe80::1%eth0", "fe80::1%eth0", 9050),
    ],
)
def test_an_address_is_read_as_it_is_meant(text: str, host: str, port: int) -> None:
    assert split_address(text) == (host, port)
    assert split_address(join_address(host, port)) == (host, port)


@pytest.mark.parametrize(
    "text",
    [
        "http://127.0.0.1:9050", "https://aggregator", "127.0.0.1:9050/", "dns:///aggregator:9050", "me@aggregator",
        "", ":9050", "127.0.0.1:", "127.0.0.1:99999", "a:b", "[aggregator]:9050", "[::1", "::1::7", " 127.0.0.1",
    ],
)  # fmt: skip
def test_what_is_no_address_is_refused_with_an_example(text: str) -> None:
    with pytest.raises(ConfigError, match=r"invalid address .*: write HOST:PORT, such as 127\.0\.0\.1:9050"):
        split_address(text)


def test_the_port_may_be_another_by_default() -> None:
    assert split_address("::1", 123) == ("::1", 123)
    assert split_address("time.lab:124", 123) == ("time.lab", 124)


@pytest.fixture
def silent(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """An address where connections are accepted and nothing is answered, as by an aggregator that hangs."""
    for limit in (
        "neurofed.client._CALL_TIMEOUT_S", "neurofed.link.enrolment._TIMEOUT_S",
        "worker.link.fleet_client._JOIN_TIMEOUT_S",
    ):  # fmt: skip
        monkeypatch.setattr(limit, 0.3)
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        yield join_address(*listener.getsockname())


def test_an_aggregator_that_does_not_answer_cannot_be_reached(silent: str) -> None:
    worker = FleetClient(silent, WorkerIdentity("w", "none", 1, ()), lambda _: None, give_up_after_s=0)  # type: ignore[arg-type, return-value]
    with AggregatorClient(silent) as client:
        for call in (
            client.runs,
            client.workers,
            lambda: client.stop("r"),
            lambda: require_serving(silent, Security(), timeout_s=0.3),
            lambda: asyncio.run(worker.serve()),
        ):
            with pytest.raises(UnreachableError, match=f"the aggregator at {silent} did not answer"):
                call()


def test_enrolment_waits_for_an_aggregator_that_does_not_answer(
    silent: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("neurofed.link.enrolment._RETRY_DELAY_S", 0.01)
    token = tmp_path / "token"
    Pki.create(tmp_path / "pki", ["localhost"], ["board-1"]).token("board-2", timedelta(hours=1), token)
    with caplog.at_level(logging.INFO), pytest.raises(UnreachableError):
        EnrolmentClient(silent, token, tmp_path / "tls").prepare(give_up_after_s=0.5)
    assert "trying again" in caplog.text


def test_the_systems_resolver_is_chosen_before_grpc_is_imported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("GRPC_DNS_RESOLVER")
    program = "import neurofed, os, sys; print(os.environ['GRPC_DNS_RESOLVER'], 'grpc' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "native False\n"
