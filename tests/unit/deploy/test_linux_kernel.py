"""What is optional in Linux may fail. The manual's page on edge boards lists these features."""

import errno
import mmap
import os
import resource
import sys
import tomllib
from pathlib import Path

import numpy as np
import pytest
from packaging.requirements import Requirement

from neuro_engine.kernels import buffers
from neuro_engine.self_test import train_and_predict
from neurofed.doctor import machine
from neurofed.system.memory import available_bytes
from neurofed.transport import pages
from worker import board

PROJECT = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]


@pytest.fixture
def without_huge_pages(monkeypatch):
    """Linux answers an unknown advice as a Raspberry Pi answers MADV_HUGEPAGE."""
    monkeypatch.setattr(mmap, "MADV_HUGEPAGE", 9999, raising=False)
    with mmap.mmap(-1, 1) as block, pytest.raises(OSError, match=os.strerror(errno.EINVAL)):
        block.madvise(mmap.MADV_HUGEPAGE)


@pytest.mark.slow
def test_the_doctors_step_has_large_tensors_and_needs_no_huge_pages(without_huge_pages, monkeypatch):
    pool = buffers._BlockPool()
    monkeypatch.setattr(buffers, "_blocks", pool)
    assert train_and_predict().startswith("trained one step")
    assert pool._blocks


def test_a_large_model_is_received_without_huge_pages(without_huge_pages):
    assert pages.empty((4096, 1024), np.float32).nbytes == pages.allocate_reusable(16 << 20).nbytes


def test_without_a_memory_controller_the_free_memory_of_the_machine_counts(tmp_path):
    (tmp_path / "self").mkdir()
    (tmp_path / "self/cgroup").write_text("0::/system.slice/neurofed-worker.service\n")
    (tmp_path / "system.slice/neurofed-worker.service").mkdir(parents=True)
    (tmp_path / "meminfo").write_text("MemAvailable: 1500000 kB\n")
    assert available_bytes(tmp_path, tmp_path) == 1500000 << 10
    assert machine.check_memory(tmp_path / "meminfo", tmp_path).level == "ok"


def test_a_worker_needs_neither_thermal_zones_nor_statistics_of_processes(tmp_path):
    heartbeat = board.heartbeat(tmp_path, tmp_path)
    assert not heartbeat.HasField("temperature_c")
    assert heartbeat.rss_bytes > resource.getpagesize()
    assert available_bytes(tmp_path, tmp_path) == sys.maxsize


def test_resident_memory_is_counted_in_the_kernels_page_size(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "sysconf", {"SC_PAGE_SIZE": 16384}.get)
    (tmp_path / "statm").write_text("900 100 0")
    assert board.heartbeat(tmp_path, tmp_path).rss_bytes == 100 * 16384


def select_requirements(lines, name, **platform):
    named = [need for need in map(Requirement, lines) if need.name == name]
    return [need for need in named if not need.marker or need.marker.evaluate(platform)]


@pytest.mark.parametrize(("version", "is_allowed"), [("2.9.1", True), ("2.10.0+cpu", False), ("2.11.0", True)])
def test_arm_does_not_get_the_torch_that_crashes_a_raspberry_pi_4(version, is_allowed):
    needs = select_requirements(PROJECT["dependencies"], "torch", platform_machine="aarch64")
    assert all(version in need.specifier for need in needs) == is_allowed


def test_only_linux_gets_triton():
    for_tests = PROJECT["optional-dependencies"]["dev"]
    assert select_requirements(for_tests, "triton", sys_platform="linux")
    assert not select_requirements(for_tests, "triton", sys_platform="darwin")
