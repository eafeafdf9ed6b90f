"""A folder that a command writes is the old one or the new one, whatever happens meanwhile."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import support.common
from support.common import need

from neurofed.errors import ConfigError, StorageError
from neurofed.storage import whole_folders
from neurofed.storage.files import write_atomically
from neurofed.storage.whole_folders import UNFINISHED, build_folder


def read(folder):
    return {path.name: path.read_text() for path in folder.iterdir()}


def build(target, name, **options):
    with build_folder(target, **options) as draft:
        (draft / name).write_text(name)


@pytest.mark.slow
@pytest.mark.parametrize(
    "command", ["split", "split_into_empty_folder", "init", "provision_init", "provision_issue", "sweep", "export"]
)
def test_a_command_that_is_killed_or_starved_at_any_write_leaves_the_old_or_the_new_target(tmp_path, command):
    if command == "export":
        need("onnx", "onnx")
        need("onnxruntime", "onnx")
    environment = {**os.environ, "PYTHONPATH": str(Path(support.common.__file__).parents[1]), "OMP_NUM_THREADS": "1"}
    arguments = [sys.executable, "-m", "support.interrupted_writes", command]
    done = subprocess.run(arguments, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    counts = [int(line.split()[-2]) for line in done.stdout.splitlines() if line.startswith(f"{command}: ")]
    assert len(counts) == 2
    assert min(counts) > 10


def test_of_two_commands_at_once_one_is_refused_and_the_other_is_whole(tmp_path):
    def build_during_another():
        with build_folder(tmp_path / "new") as slow:
            (slow / "slow").write_text("slow")
            build(tmp_path / "new", "fast")
            assert read(slow) == {"slow": "slow"}

    with pytest.raises(ConfigError, match="new exists and is not an empty folder"):
        build_during_another()
    assert [read(path) for path in tmp_path.iterdir()] == [{"fast": "fast"}]


def test_an_empty_folder_keeps_its_mode_and_a_link_to_it(tmp_path):
    (tmp_path / "real").mkdir()
    (tmp_path / "real").chmod(0o2750)
    (tmp_path / "link").symlink_to("real")
    build(tmp_path / "link", "a")
    assert (tmp_path / "link").is_symlink()
    assert (read(tmp_path / "real"), (tmp_path / "real").stat().st_mode & 0o7777) == ({"a": "a"}, 0o2750)


def test_the_working_folder_is_filled_where_it_is(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(KeyboardInterrupt), build_folder(Path()):
        raise KeyboardInterrupt
    with build_folder(Path()) as draft:
        (draft / "a").write_text("a")
        assert [path.name for path in tmp_path.iterdir()] == [UNFINISHED]
        with pytest.raises(ConfigError, match="another command has not finished"):
            build(tmp_path, "b")
    assert read(Path()) == {"a": "a"}


@pytest.mark.parametrize("can_exchange", [True, False])
def test_a_folder_is_replaced_only_on_request(tmp_path, monkeypatch, can_exchange):
    if not can_exchange:
        monkeypatch.setattr(whole_folders, "_exchange_in_one_step", lambda *_: False)
    build(tmp_path / "new", "first")
    with pytest.raises(ConfigError, match="not an empty folder"):
        build(tmp_path / "new", "second")
    build(tmp_path / "new", "second", replaces=True)
    assert [read(path) for path in tmp_path.iterdir()] == [{"second": "second"}]


def test_an_error_names_the_target_and_not_its_draft(tmp_path):
    with (
        pytest.raises(StorageError, match=f"{tmp_path}/new/x+: File name too"),
        build_folder(tmp_path / "new") as draft,
    ):
        write_atomically(draft / ("x" * 300), b"")
    assert not list(tmp_path.iterdir())
