"""Archives of data sets are unpacked into their folder, and nowhere else."""

import io
import tarfile

import pytest

from benchmarks.support.archives import extract_archive


def write_archive(path, name, kind=tarfile.REGTYPE):
    member = tarfile.TarInfo(name)
    member.type, member.linkname, member.size = kind, "..", 3 * (kind == tarfile.REGTYPE)
    with tarfile.open(path, "w:gz") as tar:
        tar.addfile(member, io.BytesIO(b"abc"))
    return path


def test_files_arrive_in_the_folder(tmp_path):
    extract_archive(write_archive(tmp_path / "set.tar.gz", "./train/a/1.png"), tmp_path / "out")
    assert (tmp_path / "out/train/a/1.png").read_bytes() == b"abc"


def test_a_file_with_two_names_arrives_under_both(tmp_path):
    (tmp_path / "a").write_bytes(b"abc")
    (tmp_path / "b").hardlink_to(tmp_path / "a")
    with tarfile.open(tmp_path / "set.tar", "w") as tar:
        tar.add(tmp_path / "a", "clips/a")
        tar.add(tmp_path / "b", "train/b")
        assert tar.getmember("train/b").islnk()
    extract_archive(tmp_path / "set.tar", tmp_path / "out")
    assert [file.read_bytes() for file in tmp_path.glob("out/*/*")] == [b"abc", b"abc"]


@pytest.mark.parametrize(
    ("name", "kind"),
    [("a/../../b", tarfile.REGTYPE), ("{}/b", tarfile.REGTYPE), ("b", tarfile.SYMTYPE), ("b", tarfile.LNKTYPE)],
)
def test_a_member_that_leaves_the_folder_is_refused(tmp_path, name, kind):
    archive = write_archive(tmp_path / "set.tar.gz", name.format(tmp_path), kind)
    with pytest.raises(SystemExit, match="b' is no file or folder inside the archive"):
        extract_archive(archive, tmp_path / "out")
    assert list(tmp_path.iterdir()) == [archive]
