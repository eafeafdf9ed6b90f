"""The kernels' tests pass under AddressSanitizer and UBSan, with the instructions of this processor."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.common import need_program

from neuro_engine.kernels import build

ROOT = Path(__file__).parents[2]
# These come after the build's own options. With more optimisation, the instrumented code compiles for minutes
OPTIONS = "-O1 -g1 -fsanitize=address,undefined"
TEST_FILES = (
    "tests/property/test_integer_kernel.py",
    "tests/property/test_kernel_input.py",
    "tests/property/test_kernels.py",
    "tests/property/test_sequence.py",
    "tests/property/test_trace_counts.py",
    "tests/property/test_whole_layer.py",
    "tests/unit/neuro_engine/engines/test_prediction.py",
    "tests/unit/neuro_engine/engines/test_trained_chain.py",
    "tests/unit/neuro_engine/kernels/test_dense_tiles.py",
    "tests/unit/neuro_engine/kernels/test_winograd.py",
    "tests/unit/neuro_engine/meter/test_counts.py",
    "tests/unit/neuro_engine/models/test_trained_stages.py",
    "tests/unit/neuro_engine/test_precision.py",
    "tests/unit/server/aggregation/test_exact.py",
    "tests/unit/server/aggregation/test_robust.py",
    "tests/unit/workloads/pretrained/test_whitened_adam.py",
    "tests/unit/workloads/super_resolution/test_trained_graph.py",
)
COMPILE = """
from neuro_engine.kernels import build
for library in (build.ENGINES, build.AGGREGATION):
    path, reason = build.find(library)
    assert path and b"__asan_report" in path.read_bytes(), reason
"""
OVERFLOW = """
import numpy
from neuro_engine.kernels.signatures import bind_kernel
from server.aggregation.native import library
values = numpy.zeros(1024, "float32")
bind_kernel(library(), "squared_distance")(values.ctypes.data, values.ctypes.data, values.size + 1)
"""

pytestmark = [pytest.mark.timeout(3600), pytest.mark.skipif(not build.level(), reason="no kernels for this processor")]


def find_runtime(name):
    path = subprocess.check_output(["gcc", f"-print-file-name={name}"], text=True).strip()
    if not Path(path).is_absolute():
        pytest.skip(f"needs gcc's {name}")
    return path


@pytest.fixture(scope="module")
def run_sanitized(tmp_path_factory):
    """Runs Python with instrumented kernels."""
    need_program("gcc")
    # Python has no sanitizer, so its runtime is loaded first. That needs C++'s for the exceptions of torch
    preloaded = f"{find_runtime('libasan.so')} {find_runtime('libstdc++.so')}"
    cache = tmp_path_factory.mktemp("kernels")
    compiler = cache / "cc"
    compiler.write_text(f'#!/bin/sh\nexec gcc "$@" {OPTIONS}\n')
    compiler.chmod(0o755)
    environment = os.environ | {"CC": str(compiler), "NEUROFED_CACHE": str(cache)}
    subprocess.run([sys.executable, "-c", COMPILE], env=environment, check=True)
    environment |= {"LD_PRELOAD": preloaded, "ASAN_OPTIONS": "detect_leaks=0"}  # Python frees little at its end

    def run(*arguments):
        command = [sys.executable, *arguments]
        return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)

    return run


def test_a_read_past_the_end_of_an_array_is_found(run_sanitized):
    done = run_sanitized("-c", OVERFLOW)
    assert done.returncode != 0
    assert "heap-buffer-overflow" in done.stderr


def test_the_kernels_have_no_memory_error_and_no_undefined_behaviour(run_sanitized):
    # The sanitizers write to the process's stderr, which pytest must not capture
    done = run_sanitized("-m", "pytest", "--capture=sys", "-m", "not drill", *TEST_FILES)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[:5000]
    assert "runtime error" not in done.stderr, done.stderr  # UBSan lists all faults, and ends no process
