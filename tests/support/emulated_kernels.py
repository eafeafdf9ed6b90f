"""Runs `kernel_bits` with the kernels of ARM. Python and torch are not emulated, which saves most of the time.

Its arguments are a converted backbone, and the command that starts `emulated_kernels.c`.
"""

import ctypes
import struct
import subprocess
import sys
from functools import partial

import kernel_bits
import numpy as np

from neuro_engine.kernels.native import binding
from neuro_engine.kernels.signatures import SIGNATURES

FETCH, STORE, RESULT = range(3)
PAGE_BYTES, FLOATS, WORDS = 4096, 2, 16
CALL, HEADER = struct.Struct(f"32s{FLOATS}f{WORDS}q"), struct.Struct("2q")


def pack_call(name, arguments):
    floats, words = [], []
    for letter, argument in zip(SIGNATURES[name][0], arguments, strict=True):
        if letter == "f":
            floats.append(argument)
        elif letter == "P":
            words.append(ctypes.cast(argument, ctypes.c_void_p).value or 0)
        else:
            words.append(argument)
    floats += [0] * (FLOATS - len(floats))
    words += [0] * (WORDS - len(words))
    return CALL.pack(name.encode(), *floats, *words)


def call_kernel(emulator, name, *arguments):
    emulator.stdin.write(pack_call(name, arguments))
    sent = {}
    while True:
        emulator.stdin.flush()
        kind, number = HEADER.unpack(emulator.stdout.read(HEADER.size))
        if kind == RESULT:
            return number
        page = np.frombuffer((ctypes.c_uint8 * PAGE_BYTES).from_address(number), np.uint8)
        if kind == FETCH:
            sent[number] = page.copy()
            emulator.stdin.write(sent[number])
        else:
            returned = np.frombuffer(emulator.stdout.read(PAGE_BYTES), np.uint8)
            np.copyto(page, returned, where=returned != sent[number])  # Python has changed other bytes meanwhile


def main():
    command = sys.argv[2:]
    del sys.argv[2:]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as emulator:
        binding.bind_kernel = lambda _, name: partial(call_kernel, emulator, name)
        kernel_bits.main()


if __name__ == "__main__":
    main()
