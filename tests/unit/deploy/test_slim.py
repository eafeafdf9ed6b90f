"""deploy/edge/slim.sh on a small environment, with a real library."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.common import need_program

SCRIPT = Path(__file__).parents[3] / "deploy/edge/slim.sh"
SITE = "lib/python3.11/site-packages"


def slim(environment):
    path = f"{environment}/bin:{os.environ['PATH']}"
    subprocess.run(["sh", SCRIPT, environment], env=os.environ | {"PATH": path}, check=True)


@pytest.fixture
def library(tmp_path):
    need_program("gcc")
    path = tmp_path / SITE / "torch/lib/libtorch_cpu.so"
    path.parent.mkdir(parents=True)
    subprocess.run(["gcc", "-g", "-shared", "-xc", "-o", path, "-"], input=b"int one() { return 1; }", check=True)
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/python").symlink_to(sys.executable)
    return path


def test_only_the_dependencies_tests_are_removed(tmp_path):
    site = tmp_path / SITE
    kept = {"torch/bin/torch_shm_manager", "torch/include/a.h", "numpy/testing/a.py", "my_workload/tests/a.py"}
    for name in (*kept, "torch/bin/test_api", "torch/test/a", "scipy/fft/tests/a.py"):
        (site / name).parent.mkdir(parents=True, exist_ok=True)
        (site / name).touch()
    slim(tmp_path)
    assert {str(path.relative_to(site)) for path in site.rglob("*") if path.is_file()} == kept


def test_a_library_is_stripped_unless_the_previous_version_shares_it(tmp_path, library):
    before, previous = library.read_bytes(), tmp_path / "previous.so"
    previous.hardlink_to(library)
    slim(tmp_path)
    assert (library.samefile(previous), library.read_bytes()) == (True, before)
    previous.unlink()
    slim(tmp_path)
    assert library.stat().st_size < len(before)


@pytest.mark.parametrize("strip", ["exit 127", 'echo damaged >"$3"'])
def test_a_library_stays_if_strip_fails_or_damages_it(tmp_path, library, strip):
    before = library.read_bytes()
    (tmp_path / "bin/strip").write_text(f"#!/bin/sh\n{strip}\n")
    (tmp_path / "bin/strip").chmod(0o755)
    slim(tmp_path)
    assert [path.read_bytes() for path in library.parent.iterdir()] == [before]
