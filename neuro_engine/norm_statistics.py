"""Measures the running statistics of batch norms, which lag behind the weights after a short training."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TypeAlias

import torch
from torch import Tensor, nn
from torch.nn.modules.batchnorm import _BatchNorm

from neuro_engine.layers import BatchNorm
from neuro_engine.layers.step_norm import StepBatchNorm

RunningNorm: TypeAlias = BatchNorm | _BatchNorm
_MAX_OLD_SHARE = 0.01


def list_batch_norms(network: nn.Module) -> list[RunningNorm]:
    """The norms that keep running statistics, NeuroFed's and torch's."""
    return [part for part in network.modules() if isinstance(part, RunningNorm) and part.running_mean is not None]


def are_norms_stale(network: nn.Module, steps: int) -> bool:
    """Whether the statistics from before so many steps still count in a norm that trains."""
    momenta = [norm.momentum for norm in list_batch_norms(network) if norm.training and norm.momentum != 0]
    # Without a momentum, torch averages all batches that a norm has ever seen
    return any(momentum is None or (1 - momentum) ** steps > _MAX_OLD_SHARE for momentum in momenta)


@torch.no_grad()
def measure_norms(
    network: nn.Module, batches: Iterable[tuple[Tensor, int]], run: Callable[[Tensor, int], None] | None = None
) -> None:
    """Set the statistics of the norms in training mode to their mean over some inputs, each with its batch size.

    `run`, if it is given, gets each input and its size, and calls the network.
    """
    momenta = {norm: norm.momentum for norm in list_batch_norms(network) if norm.momentum != 0}
    seen = dict.fromkeys(momenta, 0)
    size = 0

    def weigh_next_call(norm: RunningNorm, *_: object) -> None:
        seen[norm] += size
        norm.momentum = size / seen[norm]

    # Torch's norms may be called once for each time step. Ours get all steps at once, in kernels that call no hook
    hooks = [norm.register_forward_pre_hook(weigh_next_call) for norm in momenta if isinstance(norm, _BatchNorm)]
    ours = [norm for norm in momenta if isinstance(norm, BatchNorm)]
    stepwise = [norm for norm in ours if isinstance(norm, StepBatchNorm)]
    try:
        for step_norm in stepwise:
            step_norm.averages_steps = True
        for inputs, examples in batches:
            size = examples
            for norm in ours:
                weigh_next_call(norm)
            if run is None:
                network(inputs)
            else:
                run(inputs, examples)
    finally:
        for step_norm in stepwise:
            step_norm.averages_steps = False
        for hook in hooks:
            hook.remove()
        for changed, momentum in momenta.items():
            changed.momentum = momentum
