"""The cores of a process, and the default threads of a worker."""

import pytest

from neurofed.system import processors


@pytest.mark.parametrize(
    ("line", "files", "cores"),
    [
        ("0::/a/b", {"a/b/cpu.max": "max 100000\n"}, 6),
        ("0::/a/b", {"a/b/cpu.max": "400000 100000\n", "a/cpu.max": "150000 100000\n"}, 2),
        ("0::/", {"cpu.max": "900000 100000\n"}, 6),
        ("3:cpu,cpuacct:/a", {"cpu/cpu.cfs_quota_us": "50000\n", "cpu/cpu.cfs_period_us": "100000\n"}, 1),
        ("3:cpu,cpuacct:/", {"cpu/cpu.cfs_quota_us": "-1\n", "cpu/cpu.cfs_period_us": "100000\n"}, 6),
    ],
)
def test_a_cpu_quota_limits_the_cores(line, files, cores, tmp_path, monkeypatch):
    monkeypatch.setattr("os.sched_getaffinity", lambda _: set(range(6)), raising=False)
    for name, text in {"self/cgroup": line, **files}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert processors.count_cores(tmp_path, tmp_path) == cores


@pytest.mark.parametrize(
    ("cores", "options", "variable", "threads"),
    [
        (4, {}, "", 4),
        (4, {"has_camera": True}, "", 3),
        (1, {"has_camera": True}, "", 1),
        (16, {"workers": 5}, "", 3),
        (2, {"workers": 5}, "", 1),
        (64, {}, "", 8),
        (4, {}, "2", 2),
    ],
)
def test_workers_and_a_camera_share_the_cores(cores, options, variable, threads, monkeypatch):
    monkeypatch.setattr(processors, "count_cores", lambda: cores)
    monkeypatch.setenv("OMP_NUM_THREADS", variable)
    assert processors.choose_threads(**options) == threads
