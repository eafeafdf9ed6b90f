"""A worker whose process has died in a task says so, and gives that task up after some attempts."""

import shutil
import subprocess
import sys

import pytest

from neurofed.errors import UnfitError
from neurofed.system.memory import read_limit_bytes
from neurofed.v1.fleet_pb2 import Task
from worker.link.crashes import MAX_CRASHES, CrashRecord
from worker.link.jobs import RunningTask

TASK = RunningTask(Task(task_id="big/1/train/board"), b"", 2)


def die_in_task(folder):
    """Returns the state folder as a killed process leaves it."""
    left = folder.with_name(folder.name + "+")
    CrashRecord(folder).watch(lambda _: shutil.copytree(folder, left))(TASK)
    return left


def test_a_restarted_worker_names_the_task_the_limit_and_the_remedy(tmp_path, monkeypatch):
    monkeypatch.setenv("NEUROFED_DEPLOYMENT", "compose")
    left = die_in_task(tmp_path / "state")
    assert not CrashRecord(tmp_path / "state").report, "there the task has ended"
    report = CrashRecord(left).report
    assert all(part in report for part in ("big/1/train/board", "memory limit", "NEUROFED_WORKER_MEMORY"))
    assert not CrashRecord(left).report, "it is reported once"


def test_a_task_that_keeps_killing_the_worker_fails_and_a_resumed_run_tries_again(tmp_path):
    folder = tmp_path / "state"
    for _ in range(MAX_CRASHES):
        folder = die_in_task(folder)
    execute = CrashRecord(folder).watch(lambda _: "done")
    with pytest.raises(UnfitError, match=f"has died {MAX_CRASHES} times"):
        execute(TASK)
    assert execute(TASK) == "done"


def test_a_process_that_is_stopped_in_a_task_has_not_crashed(tmp_path):
    record = CrashRecord(tmp_path / "state")

    def stop(_):
        record.clear()
        shutil.copytree(tmp_path / "state", tmp_path / "left")

    record.watch(stop)(TASK)
    assert not CrashRecord(tmp_path / "left").report


@pytest.mark.slow
def test_a_second_process_takes_a_running_task_for_no_crash(tmp_path):
    program = "import pathlib; from worker.link.crashes import CrashRecord; print(CrashRecord(pathlib.Path()).report)"

    def start_second(_):
        printed = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True)
        return printed.strip(), len(list(tmp_path.iterdir()))

    assert CrashRecord(tmp_path).watch(start_second)(TASK) == ("", 1)


def test_the_limit_is_the_least_of_the_machine_and_the_control_groups(tmp_path):
    files = {
        "proc/meminfo": "MemTotal: 4194304 kB",
        "proc/self/cgroup": "0::/system/worker",
        "groups/system/memory.max": str(512 << 20),
        "groups/system/worker/memory.max": "max",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert read_limit_bytes(tmp_path / "proc", tmp_path / "groups") == 512 << 20
    assert read_limit_bytes(tmp_path / "proc", tmp_path / "none") == 4 << 30
