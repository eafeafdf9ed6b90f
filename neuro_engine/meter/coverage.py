"""What a meter has seen of a module, and what is missing from its counts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import torch
from torch import nn
from torch.utils._python_dispatch import TorchDispatchMode

from neuro_engine.meter.listing import list_parameters
from neuro_engine.meter.module_calls import shorten_name

_aten = torch.ops.aten
_PRODUCTS = {_aten.mm, _aten.addmm, _aten.bmm, _aten.baddbmm, _aten.convolution, _aten._convolution}
_COMPOSED = {_aten.linear, _aten.matmul, _aten.einsum, _aten.conv1d, _aten.conv2d, _aten.conv3d}
"""Without autograd, a dispatch mode gets these in place of their parts."""


@dataclass(slots=True)
class Coverage:
    """It lasts from one recording of a module to the next. Modules and layers are given by their names.

    Attributes:
        audited_modes: the values of `training` in which one call was checked for products that the meter cannot see.
        counted_ops: the dense operations that the meter counted in these calls.
        hidden_ops: those that it did not see, by module.
        gaps: other things that are missing, and whether they may have synapses.
        idle_modules: the layers with parameters that have run, and whether nothing was counted in them.
        weighted_modules: those of them whose parameters may be the weights of synapses.
        plain_neurons: the neurons of a library that contain no product, so that they can run unwatched.
        owners: for a parameter or a module, the layer of the trace that updates it.
        guessed_steps: the time steps of the newest batch if they were guessed, or else 0.
        fits_steps: False if the tensors of that batch contradict its declared time steps.
        others: the coverages of the other modules that a step has called, by the names that they have in its trace.
    """

    audited_modes: set[bool] = field(default_factory=set)
    counted_ops: int = 0
    hidden_ops: Counter[str] = field(default_factory=Counter)
    gaps: dict[str, bool] = field(default_factory=dict)
    idle_modules: dict[str, bool] = field(default_factory=dict)
    weighted_modules: set[str] = field(default_factory=set)
    plain_neurons: set[str] = field(default_factory=set)
    owners: dict[str, str] = field(default_factory=dict)
    guessed_steps: int = 0
    fits_steps: bool = True
    others: dict[str, Coverage] = field(default_factory=dict)

    @property
    def counted_share(self) -> float | None:
        """The fraction of the synaptic operations that is counted. None before a call, or if it is unknown."""
        has_idle_weights = any(self.idle_modules[name] for name in self.weighted_modules.difference(self.hidden_ops))
        if not self.audited_modes or has_idle_weights or any(self.gaps.values()):
            return None
        return self.counted_ops / (self.counted_ops + self.hidden_ops.total()) if self.hidden_ops else 1.0

    def list_missing(self) -> list[str]:
        """The names of what a trace leaves out."""
        idle = [name for name, is_idle in self.idle_modules.items() if is_idle]
        return list(dict.fromkeys([*idle, *self.hidden_ops, *self.gaps, *self.list_missing_of_others()]))

    def list_missing_of_others(self) -> list[str]:
        """Those of them that are in other modules."""
        return [f"{gap} (in {name})" for name, other in self.others.items() for gap in other.list_missing()]

    def group_parameters(self, module: nn.Module) -> dict[str, list[nn.Parameter]]:
        """The module's parameters by the layer that updates them. Those that belong to no layer go to the first."""
        layers: dict[str, list[nn.Parameter]] = {}
        for name, parameter in list_parameters(module).items() if self.owners else ():
            path = shorten_name(module, name)
            while path and path not in self.owners:
                path = path.rpartition(".")[0]
            owner = self.owners.get(path) or next(iter(self.owners.values()))
            layers.setdefault(owner, []).append(parameter)
        return layers

    def renew(self) -> Coverage:
        """A coverage for another use of the module. It keeps the results of the audits, which are slow."""
        return Coverage(set(self.audited_modes), self.counted_ops, self.hidden_ops.copy())


class Audit(TorchDispatchMode):
    """Context manager: adds the products below Python, as in TorchScript, to a coverage. The meter hides its own.

    Args:
        coverage: gets the operations.
        name_running: returns the name of the module that runs; empty if its products count themselves.
    """

    def __init__(self, coverage: Coverage, name_running: Callable[[], str]) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._coverage, self._name_running = coverage, name_running

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False  # else the first operation imports torch's compiler, which takes seconds

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        with torch._C.DisableTorchFunction():
            if func.overloadpacket in _COMPOSED:
                with self:
                    return func.decompose(*args, **(kwargs or {}))
            output = func(*args, **(kwargs or {}))
            if func.overloadpacket in _PRODUCTS and (name := self._name_running()):
                from torch.utils.flop_counter import flop_registry  # slow to import, and rarely needed

                flops = flop_registry[func.overloadpacket](*args, **(kwargs or {}), out_val=output)
                self._coverage.hidden_ops[name] += flops // 2
            return output
