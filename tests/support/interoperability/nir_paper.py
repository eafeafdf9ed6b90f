"""The three networks of the NIR paper (Pedersen et al. 2024), rebuilt after the scripts in NIR's repository.

Nodes, sizes and constants are the paper's. The weights of the two trained networks are random here.
"""

from __future__ import annotations

from typing import Any

import nir
import numpy as np

DT = 1e-4


def single_neuron() -> Any:
    """One LIF neuron."""
    one = np.ones(1)
    return nir.NIRGraph.from_list(nir.Affine(np.ones((1, 1)), 0 * one), nir.LIF(one / 400, one, 0 * one, 0.1 * one))


def convolutional() -> Any:
    """The network for N-MNIST. Sinabs writes r = 1, so its time step is 1."""
    rng = np.random.default_rng(0)

    def layer(shape: tuple[int, ...], side: int = 0, stride: int = 1) -> list[Any]:
        weight, bias = rng.normal(size=shape) / np.sqrt(np.prod(shape[1:])), np.zeros(shape[0])
        synapse = nir.Conv2d((side, side), weight, stride, 1, 1, 1, bias) if side else nir.Affine(weight, bias)
        ones = np.ones(synapse.output_type["output"])
        return [synapse, nir.IF(ones, ones)]

    pools = [nir.SumPool2d(np.array([2, 2]), np.array([2, 2]), np.array([0, 0])) for _ in range(2)]
    maps = *layer((16, 2, 5, 5), 34, 2), *layer((16, 16, 3, 3), 16), pools[0], *layer((8, 16, 3, 3), 8), pools[1]
    flatten = nir.Flatten({"input": np.array([8, 4, 4])}, 0)
    return nir.NIRGraph.from_list(*maps, flatten, *layer((256, 128)), *layer((10, 256)))


def recurrent() -> Any:
    """The network for Braille letters, with its recurrent layer as a nested graph."""
    rng = np.random.default_rng(0)

    def linear(outputs: int, inputs: int) -> Any:
        return nir.Linear(rng.normal(size=(outputs, inputs)) / np.sqrt(inputs))

    def neurons(size: int, alpha: float, beta: float) -> Any:
        synapse, membrane = np.full(size, DT / (1 - alpha)), np.full(size, DT / (1 - beta))
        return nir.CubaLIF(synapse, membrane, membrane / DT, np.zeros(size), np.ones(size), w_in=synapse / DT)

    ports = {"input": nir.Input(np.array([40])), "output": nir.Output(np.array([40]))}
    edges = [("input", "lif"), ("lif", "w_rec"), ("w_rec", "lif"), ("lif", "output")]
    hidden = nir.NIRGraph({**ports, "lif": neurons(40, 0.75, 0.85), "w_rec": linear(40, 40)}, edges)
    return nir.NIRGraph.from_list(linear(40, 12), hidden, linear(7, 40), neurons(7, 0.45, 0.7))


NETWORKS = {
    "single LIF neuron": (single_neuron, DT, True),
    "convolutional network": (convolutional, 1.0, False),
    "recurrent network": (recurrent, DT, False),
}
"""For each network: its builder, its time step, and whether a spike sets the membrane to 0."""
