"""The cores of a process, and the default threads of a worker."""

import pytest

from neurofed.system import processors


def test_only_the_allowed_cores_count(monkeypatch):
    monkeypatch.setattr("os.sched_getaffinity", lambda _: {0}, raising=False)
    assert processors.count_cores() == 1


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
