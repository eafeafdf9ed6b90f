"""Files that are whole or not there."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from neurofed.errors import StorageError
from neurofed.storage.files import make_folder, make_private_folder, write_atomically


def test_a_link_stays_and_its_target_is_written(tmp_path: Path) -> None:
    (tmp_path / "real").mkdir()
    (tmp_path / "link").symlink_to("real/file")
    for text in (b"first", b"second"):
        write_atomically(tmp_path / "link", [text])
        assert (tmp_path / "link").readlink() == Path("real/file")
        assert (tmp_path / "real" / "file").read_bytes() == text
    assert [path.name for path in (tmp_path / "real").iterdir()] == ["file"]


def test_write_atomically_writes_to_a_pipe() -> None:
    reader, writer = os.pipe()
    try:
        write_atomically(Path(f"/dev/fd/{writer}"), b"page")
        assert os.read(reader, 10) == b"page"
    finally:
        os.close(reader)
        os.close(writer)


def test_what_is_in_the_way_is_said(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    for make in (make_folder, make_private_folder, lambda path: write_atomically(path, b"")):
        with pytest.raises(StorageError, match="choose another"):
            make(tmp_path / "file" / "below")
    with pytest.raises(StorageError, match="choose another"):
        write_atomically(tmp_path, b"")
