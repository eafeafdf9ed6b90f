"""The kernels with 16 lanes and VNNI give the bits of AVX2. Emulation checks their logic, not their machine code."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.common import need_program

from neuro_engine.kernels import build

SUPPORT = Path(__file__).parents[3] / "support"
EMULATION = (
    ("simd.h", r"#if defined\(__AVX512F__\)", '#if 1\n#include "avx512_on_avx2.h"'),
    ("simd.h", r'"\+v"\(x\)', '"+m"(x)'),
    ("simd.h", r"(vec|mask) __attribute__\(\(vector_size", r"\1 __attribute__((aligned(64), vector_size"),
    ("integer.h", r'__asm__\("(vp\w+) .*', r"sum = \1(sum, x, w);"),
    ("integer.h", r'__builtin_cpu_supports\("avx512vnni"\)', "1"),
    ("tokens.c", r'__asm__\("vpmaddubsw [^;]*;', "sum = vpmaddwd(sum, vpmaddubsw((mask){0}, x, w), (mask)ones);"),
)
# Little optimisation compiles sooner. Neither side fuses products with sums, because only one of them could
OPTIONS = ("-Og", "-ffp-contract=off", "-fno-math-errno", "-march=x86-64-v3", "-shared", "-fPIC", "-w", "-Wno-psabi")
DIGEST = """
import pathlib, sys
from neuro_engine.kernels import build
found = pathlib.Path(sys.argv.pop()), "compiled by the test"
build.find = lambda *_: found
sys.path.append(sys.argv.pop())
import kernel_bits
kernel_bits.main()
"""


def compute_digests(sources, library):
    subprocess.run(["gcc", *OPTIONS, f"-I{SUPPORT}", *sources.glob("*.c"), "-o", library], check=True)
    environment = {**os.environ, "NEUROFED_CROSSOVER": "2"}
    return subprocess.check_output(
        [sys.executable, "-c", DIGEST, SUPPORT, library], env=environment, text=True
    ).splitlines()


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.skipif(build.level() not in build.LEVELS, reason="needs a processor with AVX2")
@pytest.mark.drill
def test_sixteen_lanes_give_the_bits_of_eight(tmp_path):
    need_program("gcc")
    wide = shutil.copytree(build.SOURCES, tmp_path / "wide")
    for name, pattern, replacement in EMULATION:
        text, count = re.subn(pattern, replacement, (wide / name).read_text())
        assert count, f"{name} no longer has {pattern}"
        (wide / name).write_text(text)
    *expected, instructions = compute_digests(build.SOURCES, tmp_path / "8.so")
    assert (len(expected), instructions) == (292, "plain")
    assert compute_digests(wide, tmp_path / "16.so") == [*expected, "dot"]
