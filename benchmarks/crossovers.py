"""The densities at which the event-driven kernels are as fast as oneDNN, beside the table that NeuroFed ships."""

from __future__ import annotations

import itertools
import statistics
import time
from collections.abc import Callable

import torch
from support.results import finish, parse_arguments

from neuro_engine.kernels import native
from neuro_engine.kernels.crossover import CROSSOVERS, INPUTS, OUTPUTS, SCATTER, VALUED, crossover
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import triangle
from neuro_engine.synapse import ConvSynapse

_SPARSE, _DENSE = 0.05, 0.25
_MAX_CROSSOVER = 0.9
_REPEATS = 3
_SIDE, _STEPS, _MAX_IMAGES = 16, 4, 512
_NEURON = LIF()
_SURROGATE = triangle()
_PRODUCTS = 1 << 25
"""Pixels x inputs x outputs in a measurement."""


class _ConvBenchmark:
    """A 3x3 convolution at one density, including firing and conversion from and to stored types, as in the engines."""

    def __init__(self, inputs: int, outputs: int, density: float) -> None:
        generator, layout = torch.Generator().manual_seed(0), torch.channels_last
        images = _STEPS * max(1, min(_MAX_IMAGES, _PRODUCTS // (inputs * outputs * _SIDE**2)) // _STEPS)
        shape, self._shape = (images, inputs, _SIDE, _SIDE), (images, outputs, _SIDE, _SIDE)
        mask = (torch.rand(shape, generator=generator) < density).to(torch.float16).contiguous(memory_format=layout)
        self._values = mask * torch.rand(shape, generator=generator).to(torch.float16)
        self._grad = torch.rand(self._shape, generator=generator).to(torch.float16).contiguous(memory_format=layout)
        self._weight = torch.rand((outputs, inputs, 3, 3), generator=generator)
        spikes, _ = native.pack(mask)
        assert spikes is not None
        self._spikes = spikes
        self._geometry = native.Geometry(images, _SIDE, _SIDE, inputs, _SIDE, _SIDE, outputs, 3, 3, 1, 1, 0)

    def event_s(self, kernel: str) -> float:
        """CPU time of the event-driven kernel. The spikes are already packed, as in the engines."""
        weight, geometry, half = self._weight.half(), self._geometry, torch.float16
        if kernel == SCATTER:
            return _time_call(lambda: native.scatter(self._spikes, self._grad, geometry, weight.shape))
        if kernel == VALUED:
            backward = native.Geometry.from_buffer_copy(geometry)
            backward.transposed = 1  # as in BP, where few channels take no other kernel
            return _time_call(lambda: native.gather(self._values, weight, None, backward, self._shape, half))
        return _time_call(
            lambda: native.layer_forward(
                self._spikes, weight, None, geometry, self._shape, _STEPS, _NEURON, _SURROGATE, half
            )
        )

    def dense_s(self, kernel: str) -> float:
        """CPU time of oneDNN's dense kernel."""
        synapse, wide, half = ConvSynapse(stride=1, padding=1), torch.float32, torch.float16
        if kernel == SCATTER:
            x = native.unpack(self._spikes, wide)
            return _time_call(lambda: synapse.weight_gradient(self._grad.to(wide), x, self._weight.shape))
        if kernel == VALUED:
            return _time_call(lambda: synapse.current(self._values.to(wide), self._weight, None).to(half))
        x = native.unpack(self._spikes, wide)
        return _time_call(
            lambda: native.neuron_forward(synapse.current(x, self._weight, None), _STEPS, _NEURON, _SURROGATE, half)
        )


def _time_call(call: Callable[[], object]) -> float:
    call()
    times = []
    for _ in range(_REPEATS):
        start_s = time.process_time()
        call()
        times.append(time.process_time() - start_s)
    return min(times)


def _measure_crossover(kernel: str, sparse: _ConvBenchmark, dense: _ConvBenchmark) -> float:
    """Where the line through the kernel's times at two densities meets oneDNN's time."""
    sparse_s = sparse.event_s(kernel)
    slope = (dense.event_s(kernel) - sparse_s) / (_DENSE - _SPARSE)
    if slope <= 0:
        return _MAX_CROSSOVER
    density = _SPARSE + (dense.dense_s(kernel) - sparse_s) / slope
    return round(min(max(density, 0.0), _MAX_CROSSOVER), 2)


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    repeats = 1 if options.quick else 5
    rows = []
    torch.set_num_threads(1)
    for inputs, outputs in itertools.product(INPUTS, OUTPUTS):
        sparse = _ConvBenchmark(inputs, outputs, _SPARSE)
        dense = _ConvBenchmark(inputs, outputs, _DENSE)
        for kernel in CROSSOVERS:
            measured = statistics.median(_measure_crossover(kernel, sparse, dense) for _ in range(repeats))
            shipped = crossover(kernel, inputs, outputs)
            rows.append(
                {"kernel": kernel, "inputs": inputs, "outputs": outputs, "measured": measured, "shipped": shipped}
            )
    finish("crossovers", options, [0], rows, [])


if __name__ == "__main__":
    main()
