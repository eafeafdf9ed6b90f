"""What the engines compute, in plain torch operations, for `torch.onnx.export` and other tracers.

A tracer cannot see into the kernels, and would store their result as a constant. So while one records, the layers
run step by step, with the functions of this module. Nothing is counted. Values are rounded as the layer's precision
stores them, always to the nearest.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

import torch
from torch import Tensor

from neuro_engine.engines.forward import LayerSpec
from neuro_engine.engines.storage import widen
from neuro_engine.neuron import above_threshold, count_passed_thresholds

T = TypeVar("T")


def compute_constant(compute: Callable[[], T]) -> T:
    """Call a function whose result depends on no input. A graph then stores its tensors, and does not compute them."""
    if not torch.jit.is_tracing():  # type: ignore[attr-defined, no-untyped-call]
        return compute()
    with ThreadPoolExecutor(1) as pool:  # a trace records only its own thread
        return pool.submit(compute).result()


def compute_current(x: Tensor, weight: Tensor, bias: Tensor | None, spec: LayerSpec) -> Tensor:
    """See `run_synapse`. An input that repeats at each step takes no shortcut, because the next one may not repeat."""
    x, weight = _round(x, spec), _round(weight, spec)
    folded = _cast(x, weight.dtype).flatten(0, 1)
    current = spec.synapse.current(folded, weight, None if bias is None else _cast(bias, weight.dtype))
    return current.reshape(*x.shape[:2], *current.shape[1:])


def compute_product(a: Tensor, b: Tensor, spec: LayerSpec) -> Tensor:
    """The matrix product, of operands that are rounded as the engines store them."""
    return _round(a, spec) @ _round(b, spec)


def fire_once(h: Tensor, threshold: float | Tensor, spec: LayerSpec) -> tuple[Tensor, Tensor]:
    """See `stepping.fire_once`. torch's export to ONNX would swap the two outputs of its autograd function."""
    membrane = _round(h, spec)
    spikes = count_passed_thresholds(membrane, threshold, spec.neuron).detach()
    if spec.surrogate is not None and not torch.onnx.is_in_onnx_export():  # torch's own traces can be trained
        above = above_threshold(membrane, threshold, spec.neuron)
        spikes = spikes + (above - above.detach()) * spec.surrogate.derivative(above.detach())
    return spikes, membrane


def standardise(rows: Tensor, gain: Tensor, epsilon: float) -> Tensor:
    """See `layers.standardise`. It divides, because ONNX Runtime breaks a graph in which it fuses gain * (1 / x)."""
    centred = rows - rows.mean(1, keepdim=True)
    return centred * (gain / (centred.square().sum(1) + epsilon).sqrt()).unsqueeze(1)


def _round(x: Tensor, spec: LayerSpec) -> Tensor:
    return x if x.dtype == torch.float64 else widen(_cast(x, spec.precision.storage))


def _cast(x: Tensor, dtype: torch.dtype) -> Tensor:
    """A cast that changes nothing would still be a node of the graph."""
    return x if x.dtype == dtype else x.to(dtype)
