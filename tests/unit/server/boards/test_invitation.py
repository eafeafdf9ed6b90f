"""The line with which a board joins, on real ports. With real processes: tests/e2e/test_invite.py."""

import asyncio
import gzip
import re
import socket
import subprocess
from datetime import timedelta
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from support.lines import HOST, free_ports, is_open, paste
from support.plugin_package import PACKAGE, install_owls

from neurofed.errors import ConfigError, TokenError
from neurofed.security.options import Security
from neurofed.security.pki import Pki
from server.access import AggregatorPorts
from server.app import ServerOptions, _create_inviter, _create_web_server
from server.boards.installer import build_installer, pack_source
from server.boards.invitation import BoardInviter
from server.boards.options import BoardOptions
from server.boards.reachability import UnreachableAggregatorError, choose_public_address
from server.fleet.service import FleetService

CERTIFIED = [HOST, "10.0.0.5", "localhost", "127.0.0.1"]


@pytest.fixture
def pki(tmp_path):
    Pki.create(tmp_path / "pki", [HOST], ())
    return tmp_path / "pki"


def serve(pki, act, port=0, **options):
    """Call `act` with the inviter of an aggregator, and with its main port."""

    async def main():
        listen = f"127.0.0.1:{port or free_ports()}"
        given = {"public_address": listen.replace("127.0.0.1", HOST), "security": Security(pki / "server")} | options
        ports = AggregatorPorts(listen, given["security"])
        inviter = await _create_inviter(ServerOptions(listen, pki, **given), listen, ports.certificates, FleetService())
        try:
            return await act(inviter, int(listen.partition(":")[2]))
        finally:
            await inviter.ports.close()
            await ports.close()

    return asyncio.run(main())


async def make_line(inviter, **board):
    (step,) = (await inviter.invite("board-3", BoardOptions.parse(board))).steps
    return step.command


@pytest.mark.parametrize(
    ("listen", "public", "called"),
    [
        ("0.0.0.0:9050", None, f"{HOST}:9050"),
        ("10.0.0.5:1", None, "10.0.0.5:1"),
        ("127.0.0.1:7", "10.0.0.5:9150", "10.0.0.5:9150"),
    ],
)
def test_boards_call_a_name_that_the_certificate_has(listen, public, called):
    assert choose_public_address(listen, public, "0.0.0.0", CERTIFIED) == called


@pytest.mark.parametrize(
    ("deployment", "listen", "public", "enrol_host", "certified", "advice"),
    [
        ("", "127.0.0.1:7", None, "127.0.0.1", CERTIFIED, "--listen 0.0.0.0:7"),
        ("", "0.0.0.0:7", None, "127.0.0.1", CERTIFIED, "without --enrol-listen"),
        ("", "0.0.0.0:7", None, "0.0.0.0", ["localhost"], "server --renew --host NAME"),
        ("", "0.0.0.0:7", "new.example:7", "0.0.0.0", CERTIFIED, f"--host {HOST} --host 10.0.0.5 --host new.example"),
        ("compose", "0.0.0.0:9050", None, "0.0.0.0", ["aggregator", HOST], "NEUROFED_PUBLIC_HOST=NAME"),
        ("compose", "0.0.0.0:9050", "localhost:9050", "0.0.0.0", CERTIFIED, "is the board itself"),
        ("kubernetes", "0.0.0.0:9050", None, "0.0.0.0", ["aggregator"], "--public-address"),
    ],
)
def test_an_unreachable_aggregator_says_what_to_change(
    monkeypatch, deployment, listen, public, enrol_host, certified, advice
):
    monkeypatch.setenv("NEUROFED_DEPLOYMENT", deployment)
    with pytest.raises(UnreachableAggregatorError, match=advice):
        choose_public_address(listen, public, enrol_host, certified)


def test_an_aggregator_that_cannot_take_a_board_gives_no_command_and_opens_no_port(pki):
    async def invite(inviter, port):
        answer = await inviter.invite("board-3", BoardOptions())
        assert (list(answer.steps), is_open(port + 1), is_open(port + 2)) == ([], False, False)
        return answer.problem

    assert "--listen 0.0.0.0:" in serve(pki, invite, public_address=None)
    (pki / "server/issuer.crt").unlink()
    assert "neurofed provision renew" in serve(pki, invite)


@pytest.mark.slow
def test_the_line_runs_the_installer_only_if_its_digest_matches(pki, tmp_path):
    async def act(inviter, port):
        options = {"data": "door=/srv/my $door", "extra": "heic", "camera": "http://cam/snap?pwd=1&b=2", "page": "8080"}
        line = await make_line(inviter, **options)
        changed = await asyncio.to_thread(paste, line, tmp_path / "changed", 'echo >>"$3"')
        assert (changed.returncode, (tmp_path / "changed/arguments").exists()) == (1, False)
        assert "FAILED" in changed.stdout
        done = await asyncio.to_thread(paste, line, tmp_path / "board")
        assert done.returncode == 0, done.stderr
        return port

    port = serve(pki, act)
    assert (tmp_path / "board/arguments").read_text().splitlines() == [
        *(f"{HOST}:{port}", "--token", "-", "--extras", "heic,video", "--data", "door=/srv/my $door"),
        *("--page", "0.0.0.0:8080", "--camera", "http://cam/snap?pwd=1&b=2"),
    ]
    assert not any(b"pwd=1" in path.read_bytes() for path in (tmp_path / "board").glob("tmp.*")), "it has no TLS"
    name, secret = (tmp_path / "board/input").read_text().strip().split(":")
    assert name == "board-3"
    assert all(secret.encode() not in path.read_bytes() for path in pki.rglob("*") if path.is_file())


@pytest.mark.slow
def test_the_installer_has_the_source_and_the_authority_and_is_always_the_same(pki, tmp_path):
    authority = Pki(pki).ca.pem
    installer = build_installer(authority)
    pack_source.cache_clear()
    assert build_installer(authority) == installer
    (tmp_path / "installer").write_bytes(installer.content)
    done = subprocess.run(["sh", "installer", "--check"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout.endswith(": fit\n"), done.stderr
    listing = "LC_ALL=C sed '1,/^exit$/d' installer | tar -tz"
    names = subprocess.check_output(["sh", "-c", listing], cwd=tmp_path, text=True).splitlines()
    assert {"constraints.txt", "deploy/edge/ca.crt", "neuro_engine/kernels/csrc/simd.h"} <= set(names)
    assert [name for name in names if name.endswith((".pyc", ".so", ".key"))] == []


@pytest.mark.slow
def test_a_line_that_cannot_work_any_more_says_why_before_anything_runs(pki, tmp_path, monkeypatch):
    async def act(inviter, port):
        async def refuse(line, name):
            done = await asyncio.to_thread(paste, line, tmp_path / name)
            assert done.returncode
            assert not (tmp_path / name / "arguments").exists()
            return done.stderr

        replaced, line = await make_line(inviter), await make_line(inviter)
        assert "replaced by a newer one" in await refuse(replaced, "replaced")
        assert "does not know the invitation" in await refuse(line.replace(f":{port + 2}/", f":{port + 2}/0"), "path")
        with monkeypatch.context() as patch:
            patch.setattr("server.boards.invitation.TOKEN_HOURS", -1)
            assert "has expired" in await refuse(await make_line(inviter), "expired")
        line = await make_line(inviter)
        Pki(pki).ca.extend()
        (pki / "server/ca.crt").write_bytes(Pki(pki).ca.pem)
        assert "was updated" in await refuse(line, "updated")
        (listed,) = inviter.list_invitations()
        assert (listed.address, "was updated" in listed.last_error) == ("127.0.0.1", True)

    serve(pki, act)


@pytest.mark.slow
def test_the_ports_are_open_only_while_a_line_is_valid(pki):
    port = free_ports()

    async def invite(inviter, _):
        assert not is_open(port + 1)
        assert not is_open(port + 2)
        await inviter.ports.admit("board-2", timedelta(seconds=1))
        while is_open(port + 1) or is_open(port + 2):
            await asyncio.sleep(0.05)
        await make_line(inviter)

    async def check(*_):
        assert is_open(port + 1)
        assert is_open(port + 2)

    serve(pki, invite, port)
    serve(pki, check, port)


@pytest.mark.slow
def test_a_taken_port_is_named(pki):
    async def act(inviter, port):
        with socket.create_server(("127.0.0.1", port + 2)):
            answer = await inviter.invite("board-3", BoardOptions())
        assert f"127.0.0.1:{port + 2} is in use" in answer.problem
        assert not answer.steps

    serve(pki, act)


@pytest.mark.slow
def test_the_line_for_an_upgrade_has_no_token(pki, tmp_path):
    async def act(inviter, _):
        (step,) = (await inviter.invite_upgrade()).steps
        assert (await asyncio.to_thread(paste, step.command, tmp_path / "board")).returncode == 0

    serve(pki, act)
    assert (tmp_path / "board/input").read_text() == ""
    assert (tmp_path / "board/arguments").read_text().startswith(f"--fallback-address\n{HOST}:")


@pytest.mark.slow
def test_an_invitation_carries_a_package_only_on_request_and_only_as_it_was(pki, tmp_path, monkeypatch):
    source = install_owls(tmp_path / "site", monkeypatch)

    async def act(inviter, _):
        async def download(line, name):
            done = await asyncio.to_thread(paste, line, tmp_path / name, 'cp "$3" installer')
            archive = (tmp_path / name / "installer").read_bytes().partition(b"\nexit\n")[2]
            assert done.returncode == 0, done.stderr
            assert b"owl_calls/__init__.py" not in gzip.decompress(archive), "the download has no TLS"
            return (tmp_path / name / "packages").read_text().split()

        assert await download(await make_line(inviter), "plain") == []
        wheels = [f"served-packages/{PACKAGE}/owl_calls-0.1-py3-none-any.whl"]
        assert await download(await make_line(inviter, package=PACKAGE), "new") == wheels
        (upgrade,) = (await inviter.invite_upgrade(package=PACKAGE)).steps
        assert await download(upgrade.command, "upgrade") == wheels
        assert (tmp_path / "upgrade/arguments").read_text().split()[-2:] == ["--package", PACKAGE]
        await asyncio.to_thread(paste, upgrade.command, tmp_path / "user", user_id=1000)
        assert "NEUROFED_PACKAGE_KEY" in (tmp_path / "user/sudo-option").read_text()
        without_key = re.sub(r"NEUROFED_PACKAGE_KEY=\w+ ", "", upgrade.command)
        assert "paste the whole command" in (await asyncio.to_thread(paste, without_key, tmp_path / "cut")).stderr
        (source / "more.py").touch()
        refused = await asyncio.to_thread(paste, upgrade.command, tmp_path / "edited")
        assert "the package was updated after this invitation" in refused.stderr
        with pytest.raises(ConfigError, match="no package 'larks'"):
            await make_line(inviter, package="larks")

    serve(pki, act)


def test_a_line_that_is_broken_at_any_space_installs_with_all_its_options_or_not_at_all(pki, tmp_path):
    async def act(inviter, _):
        words = (await make_line(inviter, data="own=/srv/videos")).split(" ")
        for place in range(1, len(words)):
            broken = f"{' '.join(words[:place])}\n{' '.join(words[place:])}"
            folder = tmp_path / str(place)
            await asyncio.to_thread(paste, broken, folder)
            if (folder / "input").exists() and (folder / "input").read_text().strip():
                assert "own=/srv/videos" in (folder / "arguments").read_text(), broken

    serve(pki, act)


@pytest.mark.slow
def test_a_user_who_is_not_root_keeps_the_proxy(pki, tmp_path, monkeypatch):
    monkeypatch.setenv("https_proxy", "http://proxy.example:3128")

    async def act(inviter, _):
        await asyncio.to_thread(paste, await make_line(inviter), tmp_path / "board", user_id=1000)

    serve(pki, act)
    assert "https_proxy" in (tmp_path / "board/sudo-option").read_text().partition("--preserve-env=")[2]
    assert (tmp_path / "board/input").read_text().startswith("board-3:")


@pytest.mark.slow
def test_with_the_authoritys_folder_its_tokens_are_used_and_valid_for_one_board(pki):
    line = serve(pki, lambda inviter, _: make_line(inviter), enrol_dir=pki / "ca")
    secret = line.split("echo board-3:")[1].split()[0]
    with pytest.raises(TokenError, match="board-3"):
        Pki(pki).ca.tokens.redeem(secret, "board-4", "key")
    assert Pki(pki).ca.tokens.redeem(secret, "board-3", "key")


@pytest.mark.parametrize("has_authority", [False, True])
def test_a_page_without_the_right_names_the_command_that_makes_the_line(pki, has_authority):
    async def act(inviter, _):
        board = BoardOptions.parse({"data": "door=/srv/door", "page": "8080"})
        return await inviter.invite("board-3", board, for_page=True)

    before = sorted(pki.rglob("*"))
    options = {"enrol_dir": pki / "ca", "http_token_file": Path("tokens")} if has_authority else {}
    (step,) = serve(pki, act, **options).steps
    assert step.command.startswith("neurofed invite board-3 --extras none --data door=/srv/door --page 8080 --address")
    assert sorted(pki.rglob("*")) == before


def test_without_tls_only_a_worker_that_is_started_by_hand_joins():
    answer = asyncio.run(BoardInviter("127.0.0.1:9050").invite("board-3", BoardOptions(extra="video")))
    (step,) = answer.steps
    assert step.command == "pip install '.[video]'\nneurofed worker join 127.0.0.1:9050 --name board-3"
    assert "neurofed provision init" in answer.problem
    answer = asyncio.run(BoardInviter("10.0.0.5:9050", insecure=True).invite("board-3", BoardOptions()))
    assert answer.steps[0].command == "neurofed worker join 10.0.0.5:9050 --name board-3 --insecure"


def test_a_camera_has_no_password_and_needs_a_folder_and_its_own_port():
    given = {"data": "door=/srv/door", "camera": "http://cam/snap", "page": "8080"}
    wrong = {"into a file": {"camera": "rtsp://me:pw@cam"}, "need a folder": {"data": ""}, "another": {"serve": "8079"}}
    for reason, change in wrong.items():
        with pytest.raises(ConfigError, match=reason):
            BoardOptions.parse(given | change)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *(("data", value) for value in ("door", "door=~/door", "a b=/srv", "door=/a\nb")),
        *(("serve", value) for value in ("0", "65535", "80; reboot")),
        ("extra", "video; reboot"),
        ("port", "8070"),
        *(("uses", value) for value in ("0", "-1", "2.5", "100000")),
        ("hours", "721"),
        ("camera", "http://cam/a\nexit"),
    ],
)
def test_a_wrong_option_of_a_board_is_refused(name: str, value: str) -> None:
    with pytest.raises(ConfigError, match="use "):
        BoardOptions.parse({name: value})


def test_a_name_is_no_command():
    with pytest.raises(ConfigError, match="use a name like board-1"):
        asyncio.run(BoardInviter("127.0.0.1:9050").invite("x; reboot", BoardOptions()))


def test_only_a_page_with_logins_makes_tokens(pki: Path, tmp_path: Path) -> None:
    options = ServerOptions("127.0.0.1:0", tmp_path, http="0", http_enrol=True, enrol_dir=pki / "ca")
    with pytest.raises(ConfigError, match="--http-token-file"):
        _create_web_server(options)


@pytest.mark.parametrize(("name", "remedy"), [("worker-2", "NEUROFED_WORKERS=1 "), ("camera", "--remove-orphans")])
def test_a_worker_of_compose_is_neither_removed_nor_replaced(pki, name, remedy):
    async def act(inviter, _):
        with pytest.raises(ConfigError, match=remedy):
            inviter.require_registry().remove(name)
        with pytest.raises(ConfigError, match="Compose runs a worker"):
            await inviter.invite(name, BoardOptions())

    (pki / "server/compose-workers.txt").write_text("worker-1 worker-2 camera\n")
    serve(pki, act)


@pytest.mark.parametrize("by_files", [False, True])
def test_a_removed_board_cannot_use_its_invitation_again(pki, by_files):
    async def act(inviter, _):
        registry = inviter.require_registry()

        def enrol(name, fingerprint):
            return registry.enrol(secret, name, ec.generate_private_key(ec.SECP256R1()).public_key(), fingerprint)

        enrol("pi", "first key")
        enrol("gate", "another key")
        Pki(pki).revoke(["pi"]) if by_files else registry.remove("pi")
        for name in ("pi", "renamed"):
            with pytest.raises(TokenError, match="withdrawn"):
                enrol(name, "new key")
        assert (registry.has_board("pi"), registry.has_board("gate")) == (False, True)

    secret = Pki(pki).ca.tokens.new("hall", timedelta(hours=1), "", uses=5).secret
    serve(pki, act, enrol_dir=pki / "ca")
