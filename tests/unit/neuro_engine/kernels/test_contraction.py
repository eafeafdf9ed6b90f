"""The compiler fuses the same products and sums for each instruction set. Otherwise their last bits would differ.

The tests read the machine code, so they need no processor that runs it.
"""

import functools
import platform
import re
import subprocess
from pathlib import Path

import pytest
from support.common import need_program

from neuro_engine.kernels import build

pytestmark = [pytest.mark.slow, pytest.mark.skipif(platform.machine() != "x86_64", reason="needs gcc for x86-64")]

FUSED = re.compile(r"\s*(vfn?m(add|sub)|fn?m(add|sub|la|ls)\b)")
EXACT = "winograd.c"  # its own factors are powers of two, so a fused product has the same bits


@functools.cache
def list_fused_lines(compiler, level):
    """The lines of C, as `FILE:LINE`, that become a fused multiply-add."""
    need_program(compiler)
    lines = set()
    for source in (*build.ENGINES.sources.glob("*.c"), *build.AGGREGATION.sources.glob("*.c")):
        if source.name == EXACT:
            continue
        command = [compiler, *build.options(level), "-fopenmp", "-g1", "-S", "-o", "-", source]
        files = {}
        for instruction in subprocess.check_output(command, text=True).splitlines():
            if file := re.match(r'\s*\.file (\d+) .*"([^"]+)"', instruction):
                files[file[1]] = Path(file[2]).name
            elif place := re.match(r"\s*\.loc (\d+) (\d+)", instruction):
                line = f"{files[place[1]]}:{place[2]}"
            elif FUSED.match(instruction):
                lines.add(line)
    return lines


@pytest.mark.parametrize(("compiler", "level"), [("gcc", "x86-64-v4"), ("aarch64-linux-gnu-gcc", build.ARM)])
@pytest.mark.drill
def test_the_same_lines_are_fused_as_for_avx2(compiler, level):
    fused = list_fused_lines(compiler, level)
    assert fused
    assert fused == list_fused_lines("gcc", "x86-64-v3"), "round the product of these lines with `unfused`"
