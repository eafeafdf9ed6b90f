"""The engines' native kernels compared with plain torch, by density of the events.

Both do the same work on the same maps, on one thread, and take turns in each round. A row has the CPU time of torch's
dense operation. For the kernels it has their time relative to torch's in the same round, as the median over the rounds.
Spikes are packed, as in the engines. The time to arrange the weights is included.
"""

from __future__ import annotations

import ctypes
import resource
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest import mock

import torch
import torch.nn.functional as F
from torch import Tensor
from torch.nn.grad import conv2d_input, conv2d_weight

from benchmarks.support.common import finish, must, parse_arguments
from neuro_engine.kernels import build, native, reference
from neuro_engine.kernels.native import Geometry
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import Surrogate

SEED = 0
STEPS = 4
NEURON, SURROGATE = LIF(), Surrogate("triangle", 1.0)
SYNAPTIC, NEURAL = ("FP", "BP", "WG"), ("neuron forward", "neuron backward")

Call = Callable[[], object]


class ConvCase:
    """A 3x3 convolution and its neurons, for one density of spikes and of the gradient."""

    def __init__(self, images: int, channels: int, side: int, density: float) -> None:
        generator = torch.Generator().manual_seed(SEED)
        shape = (images, channels, side, side)

        def rand() -> Tensor:
            return torch.rand(shape, generator=generator).contiguous(memory_format=torch.channels_last)

        self.x = (rand() < density).to(torch.float32)
        self.grad = (rand() < density).to(torch.float32) * (rand() - 0.5)
        self.weight = torch.rand((channels, channels, 3, 3), generator=generator) - 0.5
        # Multiples of 1/16 are exact, so no membrane is so close to the threshold that rounding matters.
        self.current = (rand() * 64 - 24).round() / 16
        packed, _ = native.pack(self.x)
        assert packed is not None
        self.spikes, self.shape = packed, torch.Size(shape)
        self.forward = Geometry(images, side, side, channels, side, side, channels, 3, 3, 1, 1, 0)
        self.backward = Geometry(images, side, side, channels, side, side, channels, 3, 3, 1, 1, 1)
        _, self.membrane, _ = reference.neuron_forward(self.current, STEPS, NEURON, SURROGATE, torch.float32)

    def dense(self, operation: str, dtype: torch.dtype = torch.float32) -> Call:
        """The dense operation. Neurons run step by step, with the sums and counts that the kernels also compute."""
        grad, membrane = self.grad.to(dtype), self.membrane.to(dtype)
        calls: Mapping[str, Call] = {
            "FP": lambda: F.conv2d(self.x, self.weight, None, 1, 1),
            "BP": lambda: conv2d_input(self.shape, self.weight, self.grad, 1, 1),
            "WG": lambda: conv2d_weight(self.x, self.weight.shape, self.grad, 1, 1),
            "neuron forward": lambda: reference.neuron_forward(self.current, STEPS, NEURON, SURROGATE, dtype),
            "neuron backward": lambda: reference.neuron_backward(grad, membrane, STEPS, NEURON, SURROGATE),
        }
        return calls[operation]

    def kernel(self, operation: str, dtype: torch.dtype = torch.float32) -> Callable[[], Any]:
        """The call of the native kernel."""
        grad, membrane = self.grad.to(dtype), self.membrane.to(dtype)
        calls: Mapping[str, Callable[[], Any]] = {
            "FP": lambda: native.gather(self.spikes, self.weight, None, self.forward, self.shape, dtype),
            "BP": lambda: native.gather(grad, self.weight, None, self.backward, self.shape, dtype, transposed=True),
            "WG": lambda: native.scatter(self.spikes, grad, self.forward, self.weight.shape),
            "neuron forward": lambda: native.neuron_forward(self.current, STEPS, NEURON, SURROGATE, dtype),
            "neuron backward": lambda: _neuron_backward(grad, membrane),
        }
        return calls[operation]

    def expected_result(self, operation: str) -> Any:
        """The correct result of the kernel."""
        if operation == "FP":
            return reference.gather(self.x, self.weight, None, self.forward, self.shape, torch.float32)
        if operation == "BP":
            return reference.gather(
                self.grad, self.weight, None, self.backward, self.shape, torch.float32, transposed=True
            )
        if operation == "WG":
            return reference.scatter(self.x, self.grad, self.forward, self.weight.shape)
        if operation == "neuron forward":
            return reference.neuron_forward(self.current, STEPS, NEURON, SURROGATE, torch.float32)
        return reference.neuron_backward(self.grad, self.membrane, STEPS, NEURON, SURROGATE)


def _neuron_backward(grad: Tensor, membrane: Tensor) -> tuple[Tensor, Tensor, Tensor]:
    """The kernel without the products with a current, which only normalised layers need."""
    out, (sums, _), nonzeros = native.neuron_backward(grad, membrane, STEPS, NEURON, SURROGATE)
    return out, sums, nonzeros


@contextmanager
def use_threads(count: int) -> Iterator[None]:
    """Run torch and the native kernels with this number of threads."""
    before = torch.get_num_threads()
    torch.set_num_threads(count)
    try:
        yield
    finally:
        torch.set_num_threads(before)


def use_library(library: ctypes.CDLL, call: Call) -> Call:
    """Make a call that uses the native kernels of another library."""

    def run() -> object:
        with mock.patch.object(native.binding, "library", return_value=library):
            return call()

    return run


def time_in_turns(base: Call, contestants: Mapping[str, Call], rounds: int) -> dict[str, float]:
    """CPU time of `base` in ms, and the others' times relative to it. Medians over rounds with one turn for each."""
    calls = {"torch": base, **contestants}
    for call in calls.values():
        call()
    times: dict[str, list[float]] = {name: [] for name in calls}
    for turn in range(rounds):
        for name in (list(calls), list(calls)[::-1])[turn % 2]:
            began_s = time.process_time()
            calls[name]()
            times[name].append(time.process_time() - began_s)
    relative = {
        name: statistics.median(t / b for t, b in zip(times[name], times["torch"], strict=True)) for name in contestants
    }
    return {"torch_cpu_ms": statistics.median(times["torch"]) * 1e3, **relative}


def longest_wait() -> float:
    """Longest time that a kernel in another thread stopped the main thread, relative to the time of the kernel."""
    case = ConvCase(64, 64, 32, 0.5)
    spent: list[float] = []

    def work() -> None:
        began_s = time.perf_counter()
        case.kernel("FP")()
        spent.append(time.perf_counter() - began_s)

    worker = threading.Thread(target=work)
    longest_s, last_s = 0.0, time.perf_counter()
    worker.start()
    while worker.is_alive():
        now_s = time.perf_counter()
        longest_s, last_s = max(longest_s, now_s - last_s), now_s
    return longest_s / spent[0]


SHAPES = ((8, 64, 32), (8, 128, 16))
"""Number of images, of channels in and out, and side of the map of a 3x3 convolution. 8 images are 4 steps of 2."""
DENSITIES = (0.02, 0.05, 0.1, 0.2, 0.3, 0.5)
ROUNDS = {True: 3, False: 15}


@dataclass(frozen=True)
class KernelComparison:
    """The contestants.

    Attributes:
        level: instruction set of the native kernels on this machine.
        lower: the next lower instruction set and its library, or None.
    """

    level: str
    lower: tuple[str, ctypes.CDLL] | None

    def rows(self, *, quick: bool) -> Iterator[dict[str, Any]]:
        """One row for each operation, shape and density."""
        rounds = ROUNDS[quick]
        for images, channels, side in SHAPES[:1] if quick else SHAPES:
            where = {"channels": channels, "side": side}
            for density in DENSITIES[1:4:2] if quick else DENSITIES:
                case = ConvCase(images, channels, side, density)
                for operation in SYNAPTIC:
                    timed = time_in_turns(case.dense(operation), self._native(case, operation), rounds)
                    yield {"operation": operation, "storage": "fp32", **where, "density": density, **timed}
            case = ConvCase(images, channels, side, DENSITIES[2])
            for operation in NEURAL:
                timed = time_in_turns(case.dense(operation), self._native(case, operation), rounds)
                yield {"operation": operation, "storage": "fp32", **where, "density": None, **timed}
                half = torch.float16
                timed = time_in_turns(case.dense(operation, half), self._native(case, operation, half), rounds)
                yield {"operation": operation, "storage": "fp16", **where, "density": None, **timed}

    def _native(self, case: ConvCase, operation: str, dtype: torch.dtype = torch.float32) -> dict[str, Call]:
        call = case.kernel(operation, dtype)
        found: dict[str, Call] = {f"c {self.level}": call}
        if self.lower:
            found[f"c {self.lower[0]}"] = use_library(self.lower[1], call)
        return found

    def musts(self, *, quick: bool) -> list[dict[str, Any]]:
        """The targets of the kernels."""
        worst = 0.0
        fixed_threads = fixed_levels = True
        for images, channels, side in SHAPES[:1] if quick else SHAPES:
            case = ConvCase(images, channels, side, 0.2)
            for operation in (*SYNAPTIC, *NEURAL):
                expected_result = _tensors(case.expected_result(operation))
                call = case.kernel(operation)
                one = _tensors(call())
                worst = max(worst, _error(one, expected_result))
                with use_threads(2):
                    fixed_threads &= _same(_tensors(call()), one)
                if self.lower:
                    fixed_levels &= _same(_tensors(use_library(self.lower[1], call)()), one)
        musts = [
            must("largest error by largest value, native kernels", worst, "<=", 1e-5),
            must("same bits on 1 and 2 threads", float(fixed_threads), "==", 1.0),
        ]
        if self.lower:
            musts.append(must(f"same bits at {self.lower[0]}", float(fixed_levels), "==", 1.0))
        musts.append(must("longest wait of another Python thread, by the kernel's time", longest_wait(), "<=", 0.5))
        return musts


def _tensors(result: Any) -> tuple[Tensor, ...]:
    return (result,) if isinstance(result, Tensor) else tuple(result)


def _same(a: tuple[Tensor, ...], b: tuple[Tensor, ...]) -> bool:
    return all(torch.equal(x, y) for x, y in zip(a, b, strict=True))


def _error(found: tuple[Tensor, ...], expected_result: tuple[Tensor, ...]) -> float:
    return max(
        float((a.double() - b.double()).abs().max() / b.double().abs().max())
        for a, b in zip(found, expected_result, strict=True)
    )


_LOAD_NATIVE = """
import time
import torch, neuro_engine.neuron
began = time.process_time()
from neuro_engine.kernels import buffers, native
native.pack(torch.zeros(1, 1))
print(time.process_time() - began)
"""


def measure_build(level: str, folder: Path) -> dict[str, Any]:
    """Measure compile time, load time and disk space."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    library = build.compile_library(folder / "c", level)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return {
        "cost": f"c {level}",
        "compile_cpu_s": after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime,
        "load_cpu_s": float(_read_output(sys.executable, "-c", _LOAD_NATIVE)),
        "bytes": library.stat().st_size,
        "compiler": _read_output(build.compiler() or "", "--version").partition("\n")[0],
    }


def _read_output(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    level = build.level()
    if level is None or native.library() is None:
        sys.exit(f"there are no native kernels to measure: {build.find()[1]}")
    with tempfile.TemporaryDirectory() as name:
        folder, levels = Path(name), list(build.LEVELS)
        below = levels[levels.index(level) + 1 :] if level in levels else []
        lower = (below[0], ctypes.CDLL(str(build.compile_library(folder / "lower", below[0])))) if below else None
        comparison = KernelComparison(level, lower)
        with use_threads(1):
            rows = list(comparison.rows(quick=options.quick))
            musts = comparison.musts(quick=options.quick)
        rows.append(measure_build(level, folder))
    finish("kernels", options, [SEED], rows, musts)


if __name__ == "__main__":
    main()
