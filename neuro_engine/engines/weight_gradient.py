"""WG engine: the gradient of the weights, summed over time and batch.

    dW = sum over t, n of dI[t, n] (x) s_in[t, n];   db = sum over t, n of dI[t, n]

If the input is spikes, an operation selects a gradient and adds it. It is skipped if the spike or the gradient is zero.
WG reads dI from the buffer that it shares with BP, so only BP reads dI from memory.
"""

from __future__ import annotations

import torch
from torch import Tensor

from neuro_engine.engines import dispatch
from neuro_engine.engines.backward import CurrentGradient
from neuro_engine.engines.counting import count_depthwise_pairs, pair_counts
from neuro_engine.engines.forward import LayerSpec, input_count
from neuro_engine.engines.operand import Operand
from neuro_engine.engines.plan import plan_synapse
from neuro_engine.kernels.native import Steps
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount


def weight_gradient(
    grad: CurrentGradient, operand: Operand, weight_shape: torch.Size, spec: LayerSpec, *, wanted: tuple[bool, bool]
) -> tuple[Tensor | None, Tensor | None]:
    """Run the WG engine on one layer. It does nothing if the weights are frozen.

    Args:
        grad: dL/dI from BP.
        operand: the layer's input that FP used.
        weight_shape: shape of the weights.
        spec: the layer.
        wanted: whether the weights and the bias need their gradients.

    Returns:
        dL/dW and dL/db in float32 (float64 for float64 inputs), or None if they are not needed.
    """
    grad_weight = None
    if wanted[0]:
        if spec.trace is not None:
            counted = count_depthwise_pairs(spec.synapse, operand, grad.folded, weight_shape)
            if counted is None:
                counted = pair_counts(spec.synapse, operand, grad.by_position(spec.synapse.groups), weight_shape)
            shapes = operand.without_tensors(), weight_shape, spec
            spec.record_when_known(
                Engine.WG, counted, lambda step_counts: count_weights(step_counts[0], step_counts[1][0], *shapes)
            )
        grad_weight = dispatch.weight_gradient(operand, grad.folded, weight_shape, spec.synapse, spec.precision)
    if not wanted[1]:
        return grad_weight, None
    if grad.sums is not None:
        return grad_weight, grad.sums
    wide = grad.folded if grad.folded.dtype == torch.float64 else grad.folded.to(torch.float32)
    return grad_weight, spec.synapse.bias_gradient(wide)


def count_weights(ops: Steps, nonzeros: int, operand: Operand, weight_shape: torch.Size, spec: LayerSpec) -> None:
    """Record WG in the trace, from the operations at each time step and the number of non-zero inputs."""
    assert spec.trace is not None
    weights = weight_shape.numel()
    count = EngineCount(
        dense_ops=plan_synapse(spec.synapse, operand.folded_shape, weight_shape).dense_ops,
        executed_ops=sum(ops),
        step_ops=ops,
        multiplies=spec.analog_input,
        reads=input_count(operand, nonzeros, spec),
        writes={TensorClass.WEIGHT_GRADIENT: TensorCount.values(weights, weights, bits=32)},
    )
    spec.trace.record(spec.name, Engine.WG, count)
