"""The boards' machine code: QEMU compares the bits of layers and whole networks, and llvm-mca models its cycles."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from support.backbones import tiny_backbone
from support.common import need_program

from neuro_engine.kernels import build

SUPPORT = Path(__file__).parents[1] / "support"
COMPILER, EMULATOR = "aarch64-linux-gnu-gcc", "qemu-aarch64"
INNER_LOOP = re.compile(r"^(\.L\d+):\n(?:(?!\.L\d+:).*\n)*?.*\s\1\n", re.MULTILINE)

pytestmark = [pytest.mark.timeout(1800), pytest.mark.skipif(build.level() not in build.LEVELS, reason="needs AVX2")]


def compute_digests(program, *arguments):
    environment = os.environ | {"NEUROFED_CROSSOVER": "2", "OMP_NUM_THREADS": "1"}
    return subprocess.check_output(
        [sys.executable, SUPPORT / program, *arguments], env=environment, text=True
    ).splitlines()


def test_neon_gives_the_same_bits_with_and_without_its_dot_product(tmp_path, monkeypatch):
    need_program(COMPILER)
    need_program(EMULATOR)
    with monkeypatch.context() as patch:
        patch.setenv("CC", COMPILER)
        library = build.compile_library(tmp_path, build.ARM)
    runner, backbone = tmp_path / "runner", tmp_path / "backbone.safetensors"
    subprocess.run([COMPILER, "-O1", "-rdynamic", SUPPORT / "emulated_kernels.c", "-o", runner], check=True)
    backbone.write_bytes(tiny_backbone())
    *expected, _ = compute_digests("kernel_bits.py", backbone)
    assert len(expected) == 295
    for cpu, instructions in (("cortex-a72", "plain"), ("neoverse-n1", "dot")):  # as in a Raspberry Pi 4 and 5
        command = EMULATOR, "-L", "/usr/aarch64-linux-gnu", "-cpu", cpu, runner, library
        assert compute_digests("emulated_kernels.py", backbone, *command) == [*expected, instructions]


@pytest.mark.parametrize(
    ("source", "product", "count", "most_cycles"),
    [("integer.c", "sdot", 12, 6.2), ("synapse.c", "fmla", 24, 12.3), ("narrow.c", "fmla", 24, 12.3)],
)
def test_a_tile_makes_nearly_two_products_a_cycle(source, product, count, most_cycles):
    need_program(COMPILER)
    need_program("llvm-mca-19")
    command = [COMPILER, *build.options(build.ARM), "-fopenmp", "-S", "-o", "-", build.SOURCES / source]
    loops = [found[0] for found in INNER_LOOP.finditer(subprocess.check_output(command, text=True))]
    tiles = [loop for loop in loops if loop.count(product) == count]
    assert tiles
    for tile in tiles:
        command = ["llvm-mca-19", "-mtriple=aarch64", "-mcpu=neoverse-n1", "-iterations=100"]
        report = subprocess.check_output(command, input=tile, text=True)
        cycles = int(re.search(r"Total Cycles: +(\d+)", report)[1]) / 100
        sys.stdout.write(f"{source}: {cycles} cycles (modelled)\n")
        assert cycles <= most_cycles, tile
