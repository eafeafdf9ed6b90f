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


@pytest.mark.parametrize(
    ("name", "kind"), [("a/../../b", tarfile.REGTYPE), ("{}/b", tarfile.REGTYPE), ("b", tarfile.SYMTYPE)]
)
def test_a_member_that_leaves_the_folder_is_refused(tmp_path, name, kind):
    archive = write_archive(tmp_path / "set.tar.gz", name.format(tmp_path), kind)
    with pytest.raises(SystemExit, match="b' is no file or folder inside the archive"):
        extract_archive(archive, tmp_path / "out")
    assert list(tmp_path.iterdir()) == [archive]
