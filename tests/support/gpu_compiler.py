"""Compiles the kernels for a GPU, which it does not need. Run it with the compute capability, such as 90.

It calls the kernels' functions. Triton compiles what they start, but starts nothing. Prints the 16-byte loads and
stores of each kernel.
"""

import sys

import torch
from triton.backends.compiler import GPUTarget
from triton.runtime import driver
from triton.runtime.jit import JITFunction

from neuro_engine.kernels import fused
from neuro_engine.kernels.native import Geometry
from neuro_engine.neuron import LIF
from neuro_engine.spike_units import rounding_neuron
from neuro_engine.surrogate import Surrogate

SHAPES = ((8, 64, 4, 4), (2, 1))
"""Maps of two time steps. Triton compiles other code for sizes that are 1, or multiples of 16."""


class _Driver:
    """What Triton asks a GPU's driver while it compiles."""

    def get_current_target(self):
        return GPUTarget("cuda", int(sys.argv[1]), 32)

    def get_current_device(self):
        return 0

    def get_current_stream(self, device=None):
        return 0


def _compile_only(start):
    def run(self, *args, warmup, **options):
        made = start(self, *args, warmup=True, **options)
        wide = made.asm["ptx"].count(".global.v4.b32")
        sys.stdout.write(f"{self.fn.__name__.strip('_')} {wide} {len(made.asm['cubin'])}\n")
        return made

    return run


def main():
    driver.set_active(_Driver())
    JITFunction.run = _compile_only(JITFunction.run)
    surrogate = Surrogate("triangle", 1.0)
    for shape, constant in zip(SHAPES, (False, True), strict=True):
        x = fused.empty(shape, torch.float16, torch.empty(0))
        factors = torch.ones(shape[1])
        for scale in (None, factors):  # a bias, or a batch norm
            spikes, membrane, _ = fused.neuron_forward(
                x, 2, LIF(), surrogate, x.dtype, constant=constant, scale=scale, shift=factors
            )
            fused.neuron_backward(
                spikes, membrane, 2, LIF(), surrogate, constant=constant, current=None if scale is None else x
            )
        fused.neuron_backward_again(spikes, x, factors, factors, 2, LIF(), surrogate, constant=constant)
        fused.unpack(fused.pack(spikes)[0], x.dtype)
        fused.pack(x)
        sums = torch.ones(2, shape[1], dtype=torch.float64)
        fused.norm_gradients(sums, factors, *fused.normalisation(x, factors, factors, 1e-5)[:3:2], 2)
        fused.norm_backward_(x, x, factors, factors, factors)
    x = fused.empty((fused.MAX_STEPS, 64, 4, 4), torch.float16, x)
    factors = torch.ones(64)
    fused.neuron_backward_again(x, x, factors, factors, fused.MAX_STEPS, LIF(), surrogate)
    counting = 2, rounding_neuron(15), surrogate
    fused.neuron_backward(*fused.neuron_forward(x, *counting, x.dtype)[:2], *counting)
    fused.neuron_backward_again(x[:2], x[:2], factors, factors, *counting)
    pooled, winner = fused.pool_forward(fused.empty(SHAPES[0], x.dtype, x), 2)
    fused.pool_backward(pooled, winner, SHAPES[0], 2)
    positions = torch.empty(8, 4, 4, dtype=torch.int32)
    for pair in ((positions, None), (None, positions), (positions, positions)):
        fused.count_connections(Geometry(8, 4, 4, 64, 4, 4, 64, 3, 3, 1, 1, 0), 2, *pair)
    rows = torch.empty(4, 64)
    fused.standardise_backward(rows, rows, *(torch.empty(4) for _ in range(3)))
    fused.standardise(rows, torch.empty(4), 1e-5)


if __name__ == "__main__":
    main()
