"""Who may read what is written."""

import errno
import os
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.pictures import pictures
from support.users import STRANGER_UID, get_mode, need_root, use_umask

from neurofed.cli import cli
from neurofed.storage.files import make_private_folder, write_atomically
from neurofed.storage.modes import PUBLIC, SECRET, SHARE_VARIABLE, find_copy_mode
from workloads.data.camera.unlabelled import UnlabelledFolder
from workloads.data.image_files import enlarge_file


@pytest.mark.parametrize(
    ("mode", "umask", "shares", "expected"),
    [
        (None, 0o022, "", (0o700, 0o600)),
        (None, 0o000, "0", (0o700, 0o600)),
        (None, 0o022, "1", (0o750, 0o640)),
        (None, 0o002, "1", (0o770, 0o660)),
        (None, 0o077, "1", (0o700, 0o600)),
        (SECRET, 0o002, "1", (0o700, 0o600)),
        (PUBLIC, 0o022, "", (0o755, 0o644)),
        (PUBLIC, 0o077, "", (0o700, 0o600)),
    ],
)
def test_a_file_and_its_new_folders_obey_the_mode_and_the_umask(tmp_path, monkeypatch, mode, umask, shares, expected):
    monkeypatch.setenv(SHARE_VARIABLE, shares)
    with use_umask(umask):
        write_atomically(tmp_path / "a/b/file", b"", mode)
    assert get_mode(tmp_path / "a") == get_mode(tmp_path / "a/b")
    assert (get_mode(tmp_path / "a"), get_mode(tmp_path / "a/b/file")) == expected


def test_a_replaced_file_does_not_get_more_readers(tmp_path):
    (tmp_path / "file").touch(0o600)
    with use_umask(0o022):
        write_atomically(tmp_path / "file", b"", PUBLIC)
    assert get_mode(tmp_path / "file") == 0o600


@pytest.mark.parametrize(
    ("before", "shares", "after"), [(0o755, "", 0o700), (0o2775, "1", 0o2770), (0o1777, "", 0o1777)]
)
def test_a_wide_folder_becomes_private_unless_it_is_for_all_users(tmp_path, monkeypatch, before, shares, after):
    monkeypatch.setenv(SHARE_VARIABLE, shares)
    tmp_path.chmod(before)
    make_private_folder(tmp_path)
    assert get_mode(tmp_path) == after


def test_another_users_folder_and_group_get_nothing_from_us(tmp_path):
    need_root()
    (source := tmp_path / "theirs").mkdir()
    source.chmod(0o750)
    os.chown(source, STRANGER_UID, STRANGER_UID)
    make_private_folder(source)
    assert (get_mode(source), find_copy_mode([source], tmp_path / "copy")) == (0o750, 0o600)


def test_a_cameras_earlier_folder_becomes_private(tmp_path):
    tmp_path.chmod(0o755)
    UnlabelledFolder(tmp_path, 1)
    assert get_mode(tmp_path) == 0o700


@pytest.mark.parametrize(
    ("folder_mode", "file_mode", "umask", "expected"),
    [
        (0o755, 0o644, 0o022, 0o644),
        (0o755, 0o644, 0o002, 0o644),
        (0o755, 0o644, 0o077, 0o600),
        (0o755, 0o400, 0o022, 0o600),
        (0o750, 0o644, 0o022, 0o640),
        (0o700, 0o644, 0o022, 0o600),
    ],
)
def test_an_enlarged_image_is_as_private_as_its_source(tmp_path, folder_mode, file_mode, umask, expected):
    (source,) = pictures(tmp_path / "photos", "red", 1).glob("*/*.png")
    for path, mode in ((tmp_path / "photos", folder_mode), (source.parent, 0o755), (source, file_mode)):
        path.chmod(mode)
    with use_umask(umask):
        enlarge_file(source, tmp_path / "large.png", 1, lambda image: image, lambda alpha: alpha)
    assert get_mode(tmp_path / "large.png") == expected


@pytest.mark.slow
@pytest.mark.parametrize("links", [True, False])
@pytest.mark.parametrize(("private", "folder_mode"), [("", 0o755), (".", 0o700), ("red", 0o700), ("labels.csv", 0o700)])
def test_the_parts_of_a_split_are_as_private_as_their_source(tmp_path, monkeypatch, links, private, folder_mode):
    def refuse(*_):
        raise OSError(errno.EXDEV, "another disk")

    if not links:
        monkeypatch.setattr(Path, "hardlink_to", refuse)
    with use_umask(0o022):
        images = sorted(pictures(tmp_path / "source", "red", 8).glob("*/*.png"))
        rows = "".join(f"red/{image.name},{'ab'[number % 2]}\n" for number, image in enumerate(images))
        (tmp_path / "source/labels.csv").write_text(f"file,label\n{rows}")
        images[0].chmod(0o600)
        if private:
            (path := tmp_path / "source" / private).chmod(get_mode(path) & 0o700)
        done = CliRunner().invoke(
            cli, ["data", "split", str(tmp_path / "source"), str(tmp_path / "parts"), "--workers", "2"]
        )
    assert done.exit_code == 0, done.output
    made = list((tmp_path / "parts").rglob("*"))
    assert {get_mode(path) for path in made if path.is_dir()} == {folder_mode}
    assert [get_mode(path) for path in made if path.name.endswith(images[0].name)] == [0o600]
