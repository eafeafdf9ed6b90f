"""The user's objects of which `define_workload` makes a workload."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from torch import Tensor, nn
    from torch.optim import Optimizer

    from neuro_engine.interop.module_call import InputLayout
    from workloads.torch_module.datasets import ModuleData


@dataclass(frozen=True, eq=False, repr=False)
class ModuleDefinition:
    """The attributes are the arguments of `define_workload`."""

    model: nn.Module | Callable[..., nn.Module]
    clients: Any
    test: Any
    loss: Callable[[Tensor, Tensor], Tensor] | None
    optimizer: Callable[..., Optimizer] | None
    layout: InputLayout | None
    output: Callable[[Any], Any] | None
    read: Callable[[Path], Any] | None

    @cached_property
    def data(self) -> ModuleData:
        """The Datasets. Functions that load them are called now, and only once."""
        from workloads.torch_module.datasets import load_data

        return load_data(self.clients, self.test)
