"""Where the kernels come from, and what happens where there are none."""

import ctypes
import hashlib
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
from support.common import be_unknown

from neuro_engine.kernels import build, crossover, native
from neuro_engine.layers import Flatten, MaxPool2d, Readout, SpikingConv2d, SpikingLinear
from neuro_engine.network import SpikingNetwork
from neuro_engine.trace import Trace

needs_compiler = pytest.mark.skipif(build.level() is None or build.compiler() is None, reason="no C compiler")


@pytest.fixture
def ask_again(monkeypatch):
    """Forgets what this process has found out about the machine, as a new process would begin."""

    def forget():
        for found in (build.find, native.library):
            found.cache_clear()

    monkeypatch.delenv("NEUROFED_CROSSOVER", raising=False)
    forget()
    yield forget
    forget()


def _step():
    """Outputs, gradients and spike rates of a training step."""
    with torch.random.fork_rng():
        torch.manual_seed(0)
        network = SpikingNetwork({
            "a": SpikingConv2d(2, 24, 3, padding=1, analog_input=True), "pool": MaxPool2d(2),
            "b": SpikingConv2d(24, 32, 3, padding=1), "flat": Flatten(), "c": SpikingLinear(512, 40),
            "out": Readout(40, 3),
        })  # fmt: skip
    for layer in ("a", "b", "c"):
        network.layers[layer].gain.data.fill_(3.0)
    network.set_precision("fp16")
    trace = Trace()
    x = torch.randint(0, 8, (3, 4, 2, 8, 8), generator=torch.Generator().manual_seed(1)) / 8
    with network.recording(trace):
        out = network(x)
        (out.square().sum() * 64).backward()
    gradients = [parameter.grad.norm().item() for parameter in network.parameters()]
    return out.tolist(), gradients, [trace.spike_rate(name) for name in "abc"]


@pytest.mark.slow
@needs_compiler
def test_without_kernels_torch_computes_the_same(tmp_path, monkeypatch, ask_again, caplog):
    monkeypatch.setenv("NEUROFED_CROSSOVER", "0.5")
    _, gradients, rates = _step()
    assert native.library()
    assert "compiled on this machine" in build.find()[1]
    assert all(rate > 0.02 for rate in rates)
    monkeypatch.setenv("NEUROFED_CACHE", str(tmp_path))
    for name, value, reason in (
        ("CC", "no-such-compiler", "could not compile"),
        ("CC", "false", "could not compile"),
        ("NEUROFED_KERNELS", "reference", "switched off"),
    ):
        monkeypatch.setenv(name, value)
        ask_again()
        _, plain_gradients, plain_rates = _step()
        assert native.library() is None
        assert reason in build.find()[1]
        assert ("there are no compiled kernels" in caplog.text) == (reason != "switched off")
        caplog.clear()
        assert plain_rates == pytest.approx(rates, rel=0.02)
        # Another order of a sum can move a membrane across its threshold: the two agree closely, not to the last bit.
        for plain, ours in zip(plain_gradients, gradients, strict=True):
            assert plain == pytest.approx(ours, rel=0.05)


@pytest.mark.slow
@pytest.mark.skipif(build.level() is None, reason="no kernels for this processor")
def test_callers_that_start_together_compile_once(tmp_path, monkeypatch):
    compiler = tmp_path / "cc"
    compiler.write_text(
        f'#!/bin/sh\nuntil [ "$1" = -o ]; do shift; done\ntouch "$2"\n'
        f'case "$2" in *.so) echo >>{tmp_path}/calls; sleep 0.3; esac\n'
    )
    compiler.chmod(0o755)
    monkeypatch.setenv("CC", str(compiler))
    monkeypatch.setenv("NEUROFED_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr(build, "BUILT", tmp_path / "none")
    with ThreadPoolExecutor(3) as pool:
        found = set(pool.map(lambda _: build.find.__wrapped__()[0], range(3)))
    assert found == {tmp_path / "cache" / build.library_name(build.level())}
    assert (tmp_path / "calls").read_text() == "\n"


@pytest.mark.slow
def test_a_slow_compiler_is_awaited_and_not_in_silence(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(build, "_SLOW_COMPILE_S", 0.01)
    compiler = tmp_path / "cc"
    compiler.write_text('#!/bin/sh\nsleep 0.03\nuntil [ "$1" = -o ]; do shift; done\ntouch "$2"\n')
    compiler.chmod(0o755)
    monkeypatch.setenv("CC", str(compiler))
    assert build.compile_library(tmp_path, "x86-64-v3").exists()
    assert caplog.text.count("has compiled the kernels for 0.01 s and goes on") == 1
    with pytest.raises(subprocess.CalledProcessError) as failed:
        build.run_compiler(["sh", "-c", "echo no such option >&2; exit 1"])
    assert failed.value.stderr == "no such option\n"


@pytest.mark.drill
@pytest.mark.slow
@needs_compiler
def test_every_level_of_this_processor_gives_the_same_bits(tmp_path, monkeypatch, ask_again):
    monkeypatch.setenv("NEUROFED_CROSSOVER", "1.1")
    levels = list(build.LEVELS)
    usable = levels[levels.index(build.level()) :] if build.level() in levels else [build.level()]
    found = []
    for level in usable:
        path = build.cache_folder() / build.library_name(level)
        library = ctypes.CDLL(str(path if path.exists() else build.compile_library(tmp_path, level)))
        monkeypatch.setattr(native.binding, "library", lambda library=library: library)
        found.append(_step())
    assert all(result == found[0] for result in found)


def test_a_layer_takes_the_fixed_crossover_of_the_nearest_widths_unless_one_is_set(monkeypatch):
    monkeypatch.delenv("NEUROFED_CROSSOVER", raising=False)
    table = crossover.CROSSOVERS[crossover.VALUED]
    assert crossover.crossover(crossover.VALUED, 3, 10) == table[0][0]
    assert crossover.crossover(crossover.VALUED, 512, 96) == table[3][1]
    monkeypatch.setenv("NEUROFED_CROSSOVER", "0.77")
    assert crossover.crossover("gather", 64, 64) == 0.77


def test_a_user_without_a_home_folder_names_one_or_has_no_kernels(tmp_path, monkeypatch):
    be_unknown(monkeypatch)
    monkeypatch.setattr(build, "BUILT", tmp_path / "none")
    with pytest.raises(FileNotFoundError, match="set NEUROFED_CACHE"):
        build.cache_folder()
    library, why = build.find.__wrapped__()
    assert library is None
    assert build.level() is None or "set NEUROFED_CACHE" in why
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    assert build.cache_folder() == tmp_path / "neurofed"
    monkeypatch.setenv("NEUROFED_CACHE", str(tmp_path / "own"))
    assert build.cache_folder() == tmp_path / "own"


def test_the_name_of_a_library_changes_with_its_options():
    assert build.library_name("x86-64-v3") != build.library_name("x86-64-v4")
    assert build.library_name(build.ARM).startswith("kernels-aarch64-")


@pytest.mark.slow
@pytest.mark.skipif(native.library() is None, reason="no kernels for this machine and no compiler")
def test_torch_and_the_kernels_share_a_pool_of_threads():
    script = """
import torch
from neuro_engine.kernels import native
assert native.library() is not None
print({line.split()[-1] for line in open("/proc/self/maps") if "libgomp" in line or "libiomp" in line})
"""  # in a process of their own: other libraries bring such pools too
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("'") <= 2


@pytest.mark.skipif(build.level() is None, reason="no kernels for this processor")
def test_a_wheel_without_sources_finds_its_library_unless_that_is_damaged(tmp_path, monkeypatch):
    monkeypatch.setattr(build, "BUILT", tmp_path)
    library, path = build.Library("own", tmp_path / "csrc"), tmp_path / f"own-{build.level()}-0123.so"
    path.write_bytes(b"library")
    build.get_digest_path(path).write_text(hashlib.sha256(b"library").hexdigest())
    assert build.find.__wrapped__(library)[0] == path
    path.write_bytes(b"lib")
    found, reason = build.find.__wrapped__(library)
    assert found is None
    assert "install neurofed again" in reason
