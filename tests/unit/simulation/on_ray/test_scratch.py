"""A run's folder on a node ends with the last process that uses it, however that ends."""

import os
import subprocess
import sys

import pytest
from support.cameras import iter_attempts

from neurofed.simulation.on_ray import scratch

_HOLD = f"import runpy; runpy.run_path({scratch.__file__!r})['open_scratch']('run'); print(flush=True); input()"


@pytest.mark.slow
def test_the_folder_is_private_and_is_deleted_after_the_last_process_is_killed(tmp_path):
    command, environment = [sys.executable, "-c", _HOLD], {**os.environ, "TMPDIR": str(tmp_path)}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "env": environment}
    with subprocess.Popen(command, **pipes) as first:
        first.stdout.readline()
        (model := tmp_path / "run/model").touch()
        with subprocess.Popen(command, **pipes) as second:
            second.stdout.readline()
            first.kill()
            first.wait()
            assert model.exists()
            assert model.parent.stat().st_mode & 0o777 == 0o700
            second.kill()
    assert next(True for _ in iter_attempts("the deletion") if not model.parent.exists())
