"""Decoded examples on the disk: used again, private, bounded, and harmless when anything fails."""

import errno
import fcntl
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from neurofed.errors import ConfigError
from workloads.data.private import disk_cache
from workloads.data.private.disk_cache import DiskCache
from workloads.own_data import DecodeCache
from workloads.readers import squares

MIB = 1 << 20


class Counting:
    def __init__(self):
        self.calls = 0

    def __call__(self, path):
        self.calls += 1
        return np.full(100_000, path.read_bytes()[0], np.uint8)


@pytest.fixture
def files(tmp_path):
    (tmp_path / "data").mkdir()
    for n in range(20):
        (tmp_path / "data" / str(n)).write_bytes(bytes([n]))
    return [tmp_path / "data" / str(n) for n in range(20)]


def count_computed(folder, files, key="key", limit_bytes=10 * MIB):
    """Read files as a new process would."""
    cache, compute = DiskCache(folder / "cache", limit_bytes), Counting()
    assert [cache.read(file, key, compute)[-1] for file in files] == [file.read_bytes()[0] for file in files]
    return compute.calls


def entries(folder):
    return sorted((folder / "cache").glob("*/*-*"))


def size_bytes(folder):
    return sum(path.stat().st_size for path in (folder / "cache").rglob("*") if path.is_file())


def pass_time(monkeypatch, seconds):
    now_s = time.time() + seconds
    monkeypatch.setattr(time, "time", lambda: now_s)


def test_a_second_run_decodes_nothing(tmp_path, monkeypatch):
    monkeypatch.setenv("NEUROFED_EXAMPLE_CACHE", str(tmp_path))
    Image.new("RGB", (40, 20), "red").save(tmp_path / "a.png")
    first = {fit: DecodeCache().read(tmp_path / "a.png", squares.SquareReader(8, fit)) for fit in ("crop", "pad")}
    monkeypatch.setattr(squares, "open_strips", None)
    for fit, pixels in first.items():
        assert np.array_equal(DecodeCache().read(tmp_path / "a.png", squares.SquareReader(8, fit)), pixels)
    assert not np.array_equal(*first.values())
    assert all(not path.stat().st_mode & 0o077 for path in tmp_path.glob("decoded-examples/**/*"))
    assert not (tmp_path / "decoded-examples").stat().st_mode & 0o077


@pytest.mark.slow
def test_another_key_file_or_version_is_computed_again(tmp_path, files, monkeypatch):
    assert [count_computed(tmp_path, files, key) for key in "abab"] == [20, 20, 0, 0]
    before = files[0].stat()
    time.sleep(0.02)  # the clock of file systems is coarse
    files[0].write_bytes(b"x")
    os.utime(files[0], ns=(before.st_atime_ns, before.st_mtime_ns))
    assert count_computed(tmp_path, files, "a") == 1
    monkeypatch.setattr(disk_cache, "_read_decoder_versions", lambda: "later")
    assert count_computed(tmp_path, files, "a") == 20
    assert len(entries(tmp_path)) == 41  # the arrays of the edited file wait for their expiry


def test_damaged_entries_are_computed_again(tmp_path, files):
    count_computed(tmp_path, files)
    empty, short, flipped, swapped, other, *_ = entries(tmp_path)
    os.truncate(empty, 0)
    os.truncate(short, 500)
    flipped.write_bytes(flipped.read_bytes()[:-1] + b"\xff")
    swapped.write_bytes(other.read_bytes()[:16] + swapped.read_bytes()[16:][::-1])
    (tmp_path / "cache" / "usage").write_bytes(b"\0" * 7)
    assert [count_computed(tmp_path, files) for _ in range(2)] == [4, 0]


def test_objects_are_not_stored(tmp_path, files):
    DiskCache(tmp_path / "cache", MIB).read(files[0], "key", lambda _: np.array([{}]))
    assert not entries(tmp_path)


def test_a_full_cache_keeps_what_is_in_use_and_later_makes_room(tmp_path, files, monkeypatch, caplog):
    assert [count_computed(tmp_path, files, "a", MIB) for _ in range(2)] == [20, 10]
    assert "it has reached 1 MiB; raise NEUROFED_EXAMPLE_CACHE_MIB" in caplog.text
    for entry in entries(tmp_path):
        os.utime(entry, (0, time.time() - 7200))
    assert [count_computed(tmp_path, files[:5], "b", MIB) for _ in range(2)] == [5, 0]
    assert size_bytes(tmp_path) <= MIB
    count_computed(tmp_path, files[:1], "b", MIB // 4)
    assert size_bytes(tmp_path) <= MIB // 4


def test_entries_of_deleted_files_go_and_unused_ones_expire(tmp_path, files, monkeypatch):
    count_computed(tmp_path, files)
    files.pop().unlink()
    pass_time(monkeypatch, 700)
    assert (count_computed(tmp_path, files[:1]), len(entries(tmp_path))) == (0, 20)  # it may have been moved
    pass_time(monkeypatch, 3700)
    assert (count_computed(tmp_path, files[:1]), len(entries(tmp_path))) == (0, 19)
    pass_time(monkeypatch, 31 * 86400)
    DiskCache(tmp_path / "cache", MIB * 10).sweep()
    assert not entries(tmp_path)
    pass_time(monkeypatch, 700)
    DiskCache(tmp_path / "cache", MIB * 10).sweep()
    assert {path.name for path in (tmp_path / "cache").rglob("*")} == {"usage", "arrays"}


@pytest.mark.parametrize("file_bytes", [10, MIB])
def test_a_link_or_a_move_keeps_an_entry_and_an_edit_never_does(tmp_path, files, monkeypatch, file_bytes):
    original, link, moved = files[0], tmp_path / "data/link", tmp_path / "moved/link"
    original.write_bytes(bytes(file_bytes))
    assert count_computed(tmp_path, [original]) == 1
    link.hardlink_to(original)
    assert count_computed(tmp_path, [original, link]) == 0
    link.parent.rename(moved.parent)
    for seconds in (700, 7200):
        pass_time(monkeypatch, seconds)
        assert count_computed(tmp_path, [moved]) == 0
    before = moved.stat()
    time.sleep(0.02)  # the clock of file systems is coarse
    moved.write_bytes(b"x".center(file_bytes, b"\0"))
    os.utime(moved, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert count_computed(tmp_path, [moved]) == 1


def test_a_file_that_changes_while_it_is_decoded_is_not_stored(tmp_path, files):
    DiskCache(tmp_path / "cache", MIB).read(files[0], "key", lambda path: np.array(path.write_bytes(b"new")))
    assert not entries(tmp_path)


def test_spare_entries_make_room_for_needed_ones_and_take_none_from_them(tmp_path, files, caplog):
    for computed in (9, 0):
        cache = DiskCache(tmp_path / "cache", MIB)
        for file in files:
            cache.store(cache.locate(file, "frames")._replace(is_spare=True), Counting()(file))
        assert len(entries(tmp_path)) >= 8
        assert count_computed(tmp_path, files[:9], "features", MIB) == computed
    assert not caplog.text


@pytest.mark.parametrize("fault", ["nearly full", "full", "read-only", "a file", "another user", "locked", "off"])
def test_examples_are_read_if_the_cache_cannot_be_used(tmp_path, files, monkeypatch, fault):
    def fail(*_):
        raise OSError(errno.ENOSPC if fault == "full" else errno.EROFS, fault)

    if fault == "nearly full":
        usage = shutil.disk_usage(tmp_path)._replace(total=10**11, free=10**9)
        monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    elif fault in ("full", "read-only"):
        monkeypatch.setattr(Path, "replace", fail)
    elif fault == "a file":
        (tmp_path / "cache").touch()
    elif fault == "another user":
        monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with (tmp_path / "usage").open("w") as lock:
        if fault == "locked":
            monkeypatch.setattr(disk_cache, "_LOCK_TIMEOUT_S", 0.01)
            (tmp_path / "cache").mkdir()
            (tmp_path / "cache" / "usage").hardlink_to(lock.name)
            fcntl.flock(lock, fcntl.LOCK_EX)
        assert [count_computed(tmp_path, files, limit_bytes=MIB * (fault != "off")) for _ in range(2)] == [20, 20]
    assert size_bytes(tmp_path) < 1000


def test_the_size_is_a_whole_number(monkeypatch):
    monkeypatch.setenv("NEUROFED_EXAMPLE_CACHE_MIB", "2G")
    with pytest.raises(
        ConfigError, match=r"NEUROFED_EXAMPLE_CACHE_MIB: expected a whole number from 0 to \d+, got '2G'"
    ):
        DecodeCache()


WRITER = """
import itertools, os, sys, numpy as np
from pathlib import Path
from workloads.data.private import disk_cache
disk_cache._IN_USE_S = disk_cache._PAUSE_AFTER_ERROR_S = 0
cache = disk_cache.DiskCache(Path(sys.argv[1], "cache"), 1 << 20)
for step in itertools.count():
    n = os.urandom(1)[0] % 20
    assert (cache.read(Path(sys.argv[1], "data", str(n)), "key", lambda _: np.full(100_000, n, np.uint8)) == n).all()
    if step == 100:
        print("busy", flush=True)
"""


@pytest.mark.slow
def test_processes_share_the_cache_and_may_be_killed(tmp_path, files):
    writers = [subprocess.Popen([sys.executable, "-c", WRITER, tmp_path], stdout=subprocess.PIPE) for _ in range(2)]
    try:
        assert [writer.stdout.readline() for writer in writers] == [b"busy\n"] * 2
        assert [writer.poll() for writer in writers] == [None] * 2
    finally:
        for writer in writers:
            writer.kill()
            writer.communicate()
    assert size_bytes(tmp_path) <= MIB
    assert 0 < count_computed(tmp_path, files) < 20
    assert count_computed(tmp_path, files) == 0
