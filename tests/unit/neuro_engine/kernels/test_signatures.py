"""Python calls the kernels with the types of their C code, and the kernels call only each other."""

import ctypes
import re
import subprocess

import pytest
from support.common import need_program

from neuro_engine.kernels import build, native
from neuro_engine.kernels.native.binding import kernel
from neuro_engine.kernels.signatures import SIGNATURES

needs_kernels = pytest.mark.skipif(native.library() is None, reason="needs the compiled kernels")
LIBRARIES = (build.ENGINES, build.AGGREGATION)
LETTERS = {"int": "i", "int32_t": "i", "uint32_t": "I", "int64_t": "q", "float": "f", "double": "d", "void": ""}


def read_sources(pattern):
    return "".join(file.read_text() for library in LIBRARIES for file in library.sources.parent.rglob(pattern))


def to_letter(declaration):
    return "P" if "*" in declaration or "uintptr_t" in declaration else LETTERS[declaration.split()[0]]


def test_each_called_kernel_has_the_signature_of_its_c_code():
    called = set(re.findall(r'kernel\((?:kernels, )?"(\w+)"\)', read_sources("*.py")))
    defined = {
        name: ("".join(map(to_letter, arguments.split(","))), to_letter(result))
        for result, name, arguments in re.findall(r"^(\w+) (\w+)\(([^)]*)\) \{", read_sources("*.c"), re.MULTILINE)
        if name in called
    }
    assert defined == SIGNATURES
    assert called == set(SIGNATURES)


@needs_kernels
@pytest.mark.parametrize("arguments", [(), (0, 0), (0.5,), (None,), (ctypes.c_int64(0),), (ctypes.c_void_p(0),)])
def test_a_wrong_number_or_type_of_arguments_is_refused(arguments):
    assert kernel("integer_block")(0) > 0
    with pytest.raises((TypeError, ctypes.ArgumentError)):
        kernel("integer_block")(*arguments)


@needs_kernels
def test_the_dynamic_linker_cannot_replace_a_function_of_the_kernels():
    need_program("readelf")
    relocations = subprocess.check_output(["readelf", "--relocs", "--wide", build.find()[0]], text=True)
    symbols = re.findall(r" R_\w+ +([0-9a-f]{16}) (\w+)", relocations)
    assert "free" in [name for _, name in symbols]
    assert [name for address, name in symbols if int(address, 16)] == []
