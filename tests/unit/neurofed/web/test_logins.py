"""A login lasts until its Log out, or until its token is gone."""

from pathlib import Path

import pytest

from neurofed.errors import StorageError
from neurofed.security.identity import Role
from neurofed.web import logins
from neurofed.web.logins import Logins

TOKENS = {"of-the-operator": Role.OPERATOR, "of-a-viewer": Role.VIEWER}


def find_role(tokens: dict[str, Role], file: Path, cookie: str) -> Role | None:
    """After a restart."""
    caller = Logins(tokens, file).find_by_cookie(cookie)
    return caller and caller.role


def test_a_restart_keeps_a_login_with_todays_role_of_its_token(tmp_path: Path) -> None:
    cookie = Logins(TOKENS, file := tmp_path / "logins").begin("of-the-operator")
    for tokens in (TOKENS, {"of-the-operator": Role.VIEWER}, {"of-a-viewer": Role.OPERATOR}):
        assert find_role(tokens, file, cookie) == tokens.get("of-the-operator")
    assert cookie not in file.read_text()
    assert Logins(TOKENS, file).find_by_token(cookie) is None


def test_log_out_ends_one_login_for_good(tmp_path: Path) -> None:
    known = Logins(TOKENS, file := tmp_path / "logins")
    cookies = [known.begin("of-the-operator") for _ in range(2)]
    known.end(known.find_by_cookie(cookies[0]))
    assert [find_role(TOKENS, file, cookie) for cookie in cookies] == [None, Role.OPERATOR]


def test_a_full_disk_prevents_neither_login_nor_log_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise StorageError("the disk is full")

    known = Logins(TOKENS, file := tmp_path / "logins")
    earlier = known.begin("of-the-operator")
    monkeypatch.setattr(logins, "write_private", refuse)
    assert known.find_by_cookie(known.begin("of-a-viewer")).role == Role.VIEWER
    known.end(known.find_by_cookie(earlier))
    assert find_role(TOKENS, file, earlier) is None


def test_many_logins_push_out_only_those_of_their_own_token() -> None:
    known = Logins(TOKENS)
    operator, first = map(known.begin, TOKENS)
    for _ in range(logins.MAX_LOGINS):
        known.begin("of-a-viewer")
    assert (known.find_by_cookie(operator).role, known.find_by_cookie(first)) == (Role.OPERATOR, None)


@pytest.mark.parametrize("content", ["", '{"a": ', "[]"])
def test_a_damaged_file_only_ends_the_logins(tmp_path: Path, content: str) -> None:
    (file := tmp_path / "logins").write_text(content)
    assert find_role(TOKENS, file, Logins(TOKENS, file).begin("of-a-viewer")) == Role.VIEWER
