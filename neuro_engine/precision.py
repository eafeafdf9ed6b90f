"""Number formats of the engines.

In `fp16` every value that an engine stores or passes on is rounded to IEEE binary16 (to nearest, ties to even):
weights, input, membrane, spikes and gradients. The engines accumulate in binary32, where products of two binary16
numbers are exact. Weight gradients, the optimizer's copy of the weights and its moments stay in binary32. Tensors
between layers have the type torch.float16.

A GPU differs in convolutions: cuDNN rounds each sum to binary16, also that of a weight gradient. If one overflows, the
step is repeated like any other.

Gradients in binary16 need a loss scale (`LossScaler`). Without it small gradients become zero, and would be counted as
sparsity.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import torch
from torch import Tensor
from torch.optim import Optimizer

from neuro_engine.kernels import native
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.kernels.native.weights import can_unscale, unscale
from neuro_engine.optimizer_calls import step_optimizer

_FIRST_SCALE = 2.0**12
_MIN_SCALE = 2.0**-100  # its inverse must fit binary32
_GROWTH_STEPS = 200


@dataclass(frozen=True, slots=True)
class Precision:
    """A number format.

    Attributes:
        name: the name used in settings.
        storage: type of the values that are stored between engines.
        dense: type of dense matrix products on the host.
        stochastic: True if weights and gradients are rounded stochastically: up with the probability of the remainder.
    """

    name: str
    storage: torch.dtype
    dense: torch.dtype = torch.float32
    stochastic: bool = False


FP16 = Precision("fp16", torch.float16)
"""The number format of the chip."""
FP16_STOCHASTIC = Precision("fp16-stochastic", torch.float16, stochastic=True)
"""FP16 with stochastic rounding of weights and gradients. Membranes are rounded to nearest."""
FP32 = Precision("fp32", torch.float32)
"""No rounding."""
BF16 = Precision("bf16", torch.float32, dense=torch.bfloat16)
"""FP32 with dense products in bfloat16. Fast on hosts that support it, but not what the chip computes."""
PRECISIONS = {p.name: p for p in (FP16, FP16_STOCHASTIC, FP32, BF16)}


def precision(name: str) -> Precision:
    """Look up a number format by its name.

    Raises:
        ValueError: if there is no format of that name.
    """
    try:
        return PRECISIONS[name]
    except KeyError:
        raise ValueError(f"unknown precision {name!r}; use one of {sorted(PRECISIONS)}") from None


class LossScaler:
    """Dynamic loss scaling (Micikevicius et al. 2018). It does nothing where gradients are not binary16.

    If gradients overflow, the optimizer does not step and the scale is halved; `CoreGroup` then repeats the passes.
    After 200 good steps in a row the scale is doubled. The scale is a power of two, so scaling causes no rounding. It
    starts low enough that few rounds have to repeat a step.

    Torch's GradScaler does not fit here. It leaves the scale in the gradients of a fused optimizer, whose hooks it runs
    even after an overflow. And with parameters on a GPU and the loss on the CPU, it reads copies before they arrive.
    """

    def __init__(self, precision: Precision) -> None:
        self._enabled = precision.storage == torch.float16
        self._scale = _FIRST_SCALE if self._enabled else 1.0
        self._good_steps = 0

    def get_scale(self) -> float:
        """The factor of the next loss."""
        return self._scale

    def set_scale(self, scale: float) -> None:
        """Choose the factor of the next loss, a power of two."""
        self._scale = max(scale, _MIN_SCALE)

    def scale(self, loss: Tensor) -> Tensor:
        """Multiply a loss by the scale."""
        return loss * self._scale if self._enabled else loss

    def unscale(self, optimizer: Optimizer) -> Sequence[Tensor | bool]:
        """Divide the gradients by the scale.

        Returns:
            For each device, whether a gradient there is not finite. The host does not wait for a GPU's answer.
        """
        if not self._enabled:
            return ()
        found = [p.grad for group in optimizer.param_groups for p in group["params"]]
        everything = [x._values() if x.is_sparse else x for x in found if x is not None]
        if everything and kernels_of(everything[0]) is native and all(map(can_unscale, everything)):
            return [not unscale(everything, 1 / self._scale)]
        groups: dict[tuple[torch.device, torch.dtype], list[Tensor]] = {}
        for values in everything:
            groups.setdefault((values.device, values.dtype), []).append(values)
        overflows = {device: torch.zeros((), dtype=torch.float32, device=device) for device, _ in groups}
        for (device, _), gradients in groups.items():
            inverse = torch.full_like(overflows[device], 1 / self._scale)
            torch._amp_foreach_non_finite_check_and_unscale_(gradients, overflows[device], inverse)
        return list(overflows.values())

    def step(self, optimizer: Optimizer, overflows: Sequence[Tensor | float]) -> bool:
        """Step the optimizer unless `unscale` has found an overflow, and adapt the scale.

        Returns:
            False after an overflow. Then neither the optimizer nor its hooks have run.
        """
        if any(overflows):
            self._scale, self._good_steps = max(self._scale / 2, _MIN_SCALE), 0
            return False
        step_optimizer(optimizer)
        self._good_steps += 1
        if self._enabled and self._good_steps == _GROWTH_STEPS:
            self._scale, self._good_steps = self._scale * 2, 0
        return True
