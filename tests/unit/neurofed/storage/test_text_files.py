"""Text as editors, Windows and spreadsheets save it."""

from __future__ import annotations

import codecs
import os
import threading
from pathlib import Path

import pytest

from neurofed.errors import ConfigError, DataError
from neurofed.storage import text_files

SAVED = {
    "UTF-8": "utf-8",
    "UTF-8 with a mark": "utf-8-sig",
    "UTF-16": "utf-16",
    "UTF-16 big-endian": "utf-16-be",
}


def _saved(path: Path, text: str, encoding: str) -> Path:
    mark = codecs.BOM_UTF16_BE if encoding == "utf-16-be" else b""
    path.write_bytes(mark + text.encode(encoding))
    return path


@pytest.mark.parametrize("encoding", SAVED.values(), ids=SAVED.keys())
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"], ids=["Unix", "Windows", "old Mac"])
def test_the_same_text_however_it_was_saved(tmp_path: Path, encoding: str, end: str) -> None:
    path = _saved(tmp_path / "a.toml", f"name = 'Zoë'{end}count = 3{end}", encoding)
    assert text_files.read_text(path) == "name = 'Zoë'\ncount = 3\n"
    assert text_files.read_toml(path) == {"name": "Zoë", "count": 3}


@pytest.mark.parametrize(
    ("data", "line"),
    [
        ("a = 1\nb = 'é'\n".encode("latin-1"), 2),
        (b"\xef\xbb\xbfa = 1\r\nb = '\xe9'\r\n", 2),
        ("a\n".encode("utf-16-le") + "b".encode("utf-16-le"), 1),
        (codecs.BOM_UTF16_LE + "a\nb".encode("utf-16-le") + b"\xe9", 2),
        ("a\nb\0".encode("utf-32"), 1),
    ],
    ids=["Latin-1", "Latin-1 behind a mark", "UTF-16 without a mark", "half a character", "UTF-32"],
)
def test_other_bytes_are_refused_by_file_and_line(tmp_path: Path, data: bytes, line: int) -> None:
    path = tmp_path / "a.toml"
    path.write_bytes(data)
    with pytest.raises(DataError, match=rf"a\.toml: cannot read a list: line {line}: it is not UTF-8 text"):
        text_files.read_text(path, "a list", DataError)


def test_what_cannot_be_a_text_is_refused_before_it_is_read(tmp_path: Path) -> None:
    path = tmp_path / "film.toml"
    path.touch()
    os.truncate(path, 1 << 31)
    with pytest.raises(ConfigError, match=r"film\.toml: .* expected at most 16,777,216 bytes, got 2,147"):
        text_files.read_toml(path)
    with pytest.raises(ConfigError, match="at most"):
        text_files.read_text(Path("/dev/zero"), max_bytes=1000)
    with pytest.raises(ConfigError, match="nowhere: cannot read text: No such file"):
        text_files.read_text(tmp_path / "nowhere")


def test_a_pipe_is_read_to_its_end(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    writer = threading.Thread(target=lambda: (tmp_path / "pipe").write_text("a = 1\n" * 20_000))
    writer.start()
    assert len(text_files.read_lines(tmp_path / "pipe")) == 20_000
    writer.join()


def test_deep_nesting_is_an_error_of_the_file(tmp_path: Path) -> None:
    path = tmp_path / "deep"
    path.write_text("x = " + "[" * 500 + "]" * 500)
    with pytest.raises(ConfigError, match="deep: cannot read a TOML file: it is nested too deeply"):
        text_files.read_toml(path)
    path.write_text("[" * 100_000)
    with pytest.raises(ConfigError, match="nested too deeply"):
        text_files.read_json(path)
