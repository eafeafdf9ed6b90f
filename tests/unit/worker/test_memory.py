"""A worker's memory is bounded by the kernel; limits are set in processes of their own."""

import errno
import subprocess
import sys

import pytest
import torch

from neurofed.errors import ConfigError, UnfitError
from worker import memory


def test_a_limit_that_no_task_fits_into_is_refused_and_not_set(tmp_path):
    (tmp_path / "status").write_text("VmPeak:\t  900000 kB\nVmData:\t  204800 kB\nVmStk:\t 136 kB\n")
    with pytest.raises(ConfigError, match="expected at least 328, got 327: an idle worker holds 200 MiB"):
        memory.set_limit(327, tmp_path / "status")


@pytest.mark.slow
def test_what_would_go_beyond_is_refused_in_our_words_and_the_process_lives():
    text = """
import mmap
import torch
from pathlib import Path
from neurofed.errors import UnfitError
from worker import memory
used_mib = int(Path("/proc/self/status").read_text().partition("VmData:")[2].split()[0]) // 1024
limit = used_mib + 300
memory.set_limit(limit)
for hold in (
    lambda _: torch.zeros(400 << 18),
    lambda _: bytes(400 << 20),
    lambda _: mmap.mmap(-1, 400 << 20, flags=mmap.MAP_PRIVATE),
):
    try:
        memory.explain_shortages(hold, limit)(None)
    except UnfitError as error:
        print(error)
    print(len(bytes(100 << 20)))
"""
    done = subprocess.run([sys.executable, "-c", text], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    lines = done.stdout.splitlines()
    assert [line.startswith("the task does not fit into ") for line in lines[::2]] == [True] * 3
    assert lines[1::2] == [str(100 << 20)] * 3, "what fits is given"


@pytest.mark.parametrize("error", [MemoryError(), OSError(errno.ENOMEM, "no"), RuntimeError("can't allocate memory")])
def test_shortages_are_told_apart(error):
    def fail(_):
        raise error

    with pytest.raises(UnfitError, match="512 MiB"):
        memory.explain_shortages(fail, 512)(None)


@pytest.mark.parametrize("text", ["CUDA out of memory. Tried to allocate 2 GiB", "CUDA error: out of memory"])
def test_a_gpu_without_free_memory_is_told_apart(text):
    def fail(_):
        raise torch.OutOfMemoryError(text)

    with pytest.raises(UnfitError, match=r"does not fit into the GPU's memory; .* or fewer workers on this GPU"):
        memory.explain_shortages(fail, None)(None)


def test_a_limit_is_only_for_workers_on_the_cpu():
    memory.require_cpu("cpu")
    with pytest.raises(ConfigError, match=r"--memory-limit-mib needs --device cpu, not cuda:0 \(NVIDIA H200\)"):
        memory.require_cpu("cuda:0 (NVIDIA H200)")


@pytest.mark.parametrize("error", [OSError(errno.EIO, "no"), RuntimeError("shapes differ"), ValueError("x")])
def test_other_errors_stay_what_they_are(error):
    def fail(_):
        raise error

    with pytest.raises(type(error)) as caught:
        memory.explain_shortages(fail, 512)(None)
    assert caught.value is error


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "is_trimmed"),
    [("reuse_heap()", True), ("trim_heap_after_training()", True), ("", False)],
    ids=["worker", "simulation that has grown", "first client of a simulation"],
)
def test_gaps_in_the_heap_are_given_back(first, is_trimmed):
    program = f"""
import numpy as np
from pathlib import Path
from worker.memory import reuse_heap, trim_heap_after_training

{first}

def resident_mib():
    return int(Path("/proc/self/statm").read_text().split()[1]) * 4 // 1024

blocks = [np.ones(100_000, np.uint8) for _ in range(2000)]
small = blocks[::10]
del blocks
before = resident_mib()
trim_heap_after_training()
print(before - resident_mib())
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert (int(done.stdout) > 100) == is_trimmed
