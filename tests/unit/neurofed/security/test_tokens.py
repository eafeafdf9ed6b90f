"""Join tokens."""

from __future__ import annotations

import json
from datetime import timedelta
from pathlib import Path

import pytest

from neurofed.errors import ConfigError, CredentialsError, TokenError
from neurofed.security.pki import Pki
from neurofed.security.tokens import JoinToken, TokenStore, hash_secret, is_name_for

HOUR = timedelta(hours=1)


@pytest.fixture
def store(tmp_path: Path) -> TokenStore:
    return TokenStore(tmp_path / "tokens")


def test_the_store_does_not_know_the_secret(store: TokenStore, tmp_path: Path) -> None:
    token = store.new("board-1", HOUR, "")
    (file,) = (tmp_path / "tokens").iterdir()
    assert token.secret not in file.name + file.read_text()


def test_a_token_counts_for_one_key_and_for_it_again(store: TokenStore, tmp_path: Path) -> None:
    token = store.new("board-1", HOUR, "")
    store.redeem(token.secret, "board-1", "key-a")
    again = TokenStore(tmp_path / "tokens")
    again.redeem(token.secret, "board-1", "key-a")
    with pytest.raises(TokenError, match="was already used"):
        again.redeem(token.secret, "board-1", "key-b")


def test_a_refused_try_does_not_use_it_up(store: TokenStore) -> None:
    token = store.new("board-1", HOUR, "")
    with pytest.raises(TokenError, match=r"'board-1'.*'board-2'"):
        store.redeem(token.secret, "board-2", "key-b")
    store.redeem(token.secret, "board-1", "key-a")


def test_expired_and_unknown_tokens_do_not_count(store: TokenStore) -> None:
    expired = store.new("board-1", -HOUR, "")
    with pytest.raises(TokenError, match="expired at"):
        store.redeem(expired.secret, "board-1", "key")
    for secret in ("", "x", "../../etc/passwd", expired.secret + "x"):
        with pytest.raises(TokenError, match="unknown"):
            store.redeem(secret, "board-1", "key")


def test_a_token_for_several_boards_gives_each_a_name_of_its_own_up_to_its_limit(store):
    token, long = store.new("hall", HOUR, "", uses=3), "x" * 64

    def redeem(name, key, taken):
        given = store.redeem(token.secret, name, key, taken).holders[key]
        assert is_name_for(given, name)
        return given

    with pytest.raises(TokenError, match="rename the host"):
        redeem("../pi", "a", ())
    assert redeem("pi", "a", ()) == "pi"
    assert redeem("pi", "b", {"pi", "pi-2"}) == "pi-3"
    assert redeem(long, "c", {long}) == f"{'x' * 58}-2"
    assert redeem("pi", "b", {"pi", "pi-2", "pi-3"}) == "pi-3", "a repeated request keeps its name"
    with pytest.raises(TokenError, match="already used by all of its 3 boards"):
        redeem("pi", "d", ())


@pytest.mark.parametrize("used_by", ["", "key-a"])
def test_an_invitation_of_version_0_6_is_listed_and_counts_for_one_key(store, tmp_path, used_by):
    entry = {"name": "board-1", "expires": "2999-01-01T00:00:00+00:00", "used_by": used_by, "installer_sha256": "ab"}
    (tmp_path / "tokens").mkdir()
    (tmp_path / "tokens" / f"{hash_secret('secret')}.json").write_text(json.dumps(entry))
    (record,) = store.list_records()
    assert (record.name, record.is_open(()), record.installer_sha256) == ("board-1", not used_by, "ab")
    assert store.redeem("secret", "board-1", "key-a").holders == {"key-a": "board-1"}
    with pytest.raises(TokenError, match="already used"):
        store.redeem("secret", "board-1", "key-b")


def test_revoking_a_name_withdraws_its_unused_token(root, pki):
    pki.token("board-9", HOUR, root / "board-9.token")
    assert pki.revoke(["board-9"]) == []
    assert pki.list_open_tokens() == []
    with pytest.raises(TokenError, match="withdrawn"):
        pki.ca.tokens.redeem(JoinToken.read(root / "board-9.token").secret, "board-9", "key", (), pki.list_revoked())


def test_the_file_holds_what_a_worker_needs(root: Path, pki: Pki) -> None:
    file = root / "board-3.token"
    pki.token("board-3", HOUR, file)
    token = JoinToken.read(file)
    assert (token.name, token.ca) == ("board-3", pki.ca.pem.decode())
    pki.ca.tokens.redeem(token.secret, "board-3", "key")
    with pytest.raises(ConfigError, match="choose another file"):
        pki.token("board-3", HOUR, file)
    with pytest.raises(ConfigError, match="name"):
        pki.token("../x", HOUR, root / "x.token")


@pytest.mark.parametrize("content", [b"", b"[]", b"{}", b"\xff", b'{"name": 1, "secret": "", "expires": "", "ca": ""}'])
def test_other_files_are_no_tokens(tmp_path: Path, content: bytes) -> None:
    file = tmp_path / "token"
    file.write_bytes(content)
    file.chmod(0o600)
    with pytest.raises(CredentialsError, match="provision token"):
        JoinToken.read(file)


def test_a_token_that_others_can_read_is_refused(root: Path, pki: Pki) -> None:
    file = root / "board-3.token"
    pki.token("board-3", HOUR, file)
    file.chmod(0o644)
    with pytest.raises(CredentialsError, match="mode 0644"):
        JoinToken.read(file)
