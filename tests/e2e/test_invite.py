"""`neurofed invite` beside a native aggregator. The line on a real board: test_three_uses.py and test_pi.py."""

import json
import shutil

import pytest
from support.golden_lists import check_json_keys
from support.lines import HOST, free_ports, paste

from neurofed.client import AggregatorClient, connect
from neurofed.errors import AccessError, TokenError
from neurofed.events.summary import worker_condition
from neurofed.link.enrolment import EnrolmentClient
from neurofed.security.options import Security
from neurofed.security.tokens import JoinToken

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def test_a_board_joins_without_the_authoritys_key_and_can_be_revoked(federation, tmp_path):
    federation.command("provision", "init", "pki", "--host", HOST).check_returncode()
    shutil.move(tmp_path / "pki/ca", tmp_path / "elsewhere")
    port = free_ports()
    options = ("--tls-dir=pki/server", f"--public-address={HOST}:{port}")
    server = federation.start_server(*options, listen=f"127.0.0.1:{port}")

    def invite(role, *more):
        return federation.command("invite", "board-1", "--address", federation.address, f"--tls-dir=pki/{role}", *more)

    assert invite("viewer").returncode == AccessError.exit_code
    check_json_keys("invite", invite("operator", "--json").stdout)
    line = invite("operator").stdout
    server.kill()
    server.wait()
    federation.start_server(*options, listen=federation.address)
    assert paste(line, tmp_path / "board").returncode == 0, "a line outlasts a restart"

    name, secret = (tmp_path / "board/input").read_text().strip().split(":")
    JoinToken(name, secret, "", (tmp_path / "pki/server/ca.crt").read_text()).write(tmp_path / "token")
    join = ("worker", "join", federation.address, "--token-file=token")
    worker = federation.start(*join, "--tls-dir=tls", "--state-dir=state")
    federation.wait_for_join(worker)
    assert "already connected" in invite("operator").stderr

    assert "already used" in paste(line, tmp_path / "second").stderr
    assert federation.command(*join, "--tls-dir=other", "--state-dir=other").returncode == TokenError.exit_code

    shutil.move(tmp_path / "elsewhere", tmp_path / "pki/ca")
    assert "board-1" in federation.command("provision", "list", "pki").stdout
    federation.command("provision", "revoke", "pki", "board-1").check_returncode()
    assert worker.wait(100) == AccessError.exit_code
    with connect(federation.address, tls_dir=tmp_path / "pki/viewer") as viewer:
        assert list(map(worker_condition, viewer.workers())) == ["removed"]


def test_an_aggregator_on_the_loopback_interface_gives_advice_and_no_line(federation):
    federation.start_server()
    done = federation.command("invite", "board-1", "--address", federation.address)
    assert (done.returncode, done.stdout) == (10, "")
    assert "neurofed provision init" in done.stderr


def test_a_board_follows_a_new_authority_with_a_new_token(federation):
    """The upgrade page asks for this after a key was exposed."""
    port = free_ports()
    for pki in ("exposed", "new"):
        federation.command("provision", "init", pki).check_returncode()
        federation.command("provision", "token", pki, "board", "--file", f"{pki}.token").check_returncode()
        server = federation.start_server(f"--tls-dir={pki}/server", f"--enrol-dir={pki}/ca", listen=f"127.0.0.1:{port}")
        options = (f"--token-file={pki}.token", "--tls-dir=tls", "--state-dir=state")
        worker = federation.start("worker", "join", federation.address, *options)
        federation.wait_for_join(worker)
        for process in (worker, server):
            process.terminate()
            process.wait()
    assert (federation.folder / "tls/ca.crt").read_text() == (federation.folder / "new/server/ca.crt").read_text()


def test_an_operator_lists_withdraws_and_removes_and_nobody_else_does(federation, tmp_path):
    federation.command("provision", "init", "pki", "--host", HOST, "--worker", "other").check_returncode()
    port = free_ports()
    options = ("--tls-dir=pki/server", f"--public-address={HOST}:{port}")
    server = federation.start_server(*options, listen=f"127.0.0.1:{port}")
    operator = connect(federation.address, tls_dir=tmp_path / "pki/operator")

    def enrol(line, folder):
        """As the installer does on a board with the host name `pi`."""
        assert paste(line, tmp_path / folder).returncode == 0
        name, secret = (tmp_path / folder / "input").read_text().strip().split(":")
        JoinToken(name or "pi", secret, "", (tmp_path / "pki/server/ca.crt").read_text()).write(tmp_path / "token")
        EnrolmentClient(f"127.0.0.1:{port + 1}", tmp_path / "token", tmp_path / folder).prepare()

    def join(folder):
        return federation.start("worker", "join", federation.address, f"--tls-dir={folder}", f"--state-dir={folder}")

    def list_rows(*more):
        arguments = ("--address", federation.address, "--tls-dir=pki/operator", "--json", "--invitations", *more)
        return {row["name"]: row for row in json.loads(federation.command("workers", *arguments).stdout)}

    line = operator.invite("hall", uses="3", data="own=/srv/videos").steps[0].command
    enrol(line, "first")
    enrol(line, "second")
    second = join("second")
    federation.wait_for_join(second)
    rows = list_rows()
    assert (rows["pi-2"]["condition"], rows["pi-2"]["address"]) == ("idle", "127.0.0.1")
    assert [rows["hall"][key] for key in ("condition", "used", "uses", "data_name")] == ["invited", 2, 3, "own"]

    for role in ("viewer", "worker-other"):
        with AggregatorClient(federation.address, Security(tmp_path / "pki" / role)) as client:
            for call in (client.invite, client.withdraw, client.remove):
                with pytest.raises(AccessError):
                    call("hall")

    assert "The invitation hall is withdrawn" in operator.remove("pi-2")
    assert second.wait(100) == AccessError.exit_code
    assert list_rows() == {}
    assert "withdrawn" in paste(line, tmp_path / "third").stderr

    (step,) = operator.invite("pi").steps
    assert "A board has the name pi already" in step.words
    enrol(step.command, "new")
    operator.close()
    server.kill()
    server.wait()
    federation.start_server(*options, listen=federation.address)
    for folder in ("first", "second"):
        client = AggregatorClient(federation.address, Security(tmp_path / folder))
        with client, pytest.raises(AccessError, match="revoked"):
            client.workers()
    assert list_rows()["pi"]["condition"] == "installing"
    listed = json.loads(federation.command("provision", "list", "pki", "--json").stdout)["certificates"]
    assert sorted(row["name"] for row in listed if row["revoked"]) == ["pi", "pi-2"]
