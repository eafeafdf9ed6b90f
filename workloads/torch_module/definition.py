"""The user's objects of which `define_workload` makes a workload."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

from neurofed.system.exits import fail_on_exit

if TYPE_CHECKING:
    from torch import Tensor, nn
    from torch.optim import Optimizer

    from neuro_engine.interop.module_call import InputLayout
    from neuro_engine.interop.module_copy import OriginalModule
    from workloads.torch_module.datasets import ModuleData

_MADE_UP_EXAMPLES = 32


@dataclass(frozen=True, eq=False, repr=False)
class ModuleDefinition:
    """The attributes are the arguments of `define_workload`, and two more.

    Attributes:
        original: the module of which `model` is a copy; None if `model` is a function.
        check_training: False converts a module as version 0.3 did, so that its runs can be resumed.
    """

    model: nn.Module | Callable[..., nn.Module]
    clients: Any
    test: Any
    loss: Callable[[Tensor, Tensor], Tensor] | None
    optimizer: Callable[..., Optimizer] | None
    layout: InputLayout | None
    output: Callable[[Any], Any] | None
    read: Callable[[Path], Any] | None
    collate: Callable[[list[Any]], Any] | None = field(default=None, kw_only=True)
    step: Callable[..., Any] | None = field(default=None, kw_only=True)
    train: Callable[..., Any] | None = field(default=None, kw_only=True)
    local: tuple[str | type, ...] = field(default=(), kw_only=True)
    strategy: object = field(default=None, kw_only=True)
    load: Callable[[Path], Any] | None = field(default=None, kw_only=True)
    input_shape: tuple[int, ...] | None = field(default=None, kw_only=True)
    files: str | frozenset[str] = field(default="images", kw_only=True)
    metrics: Callable[[Any, Any], Mapping[str, Any]] | None = field(default=None, kw_only=True)
    module_steps: int = field(default=0, kw_only=True)
    original: OriginalModule | None = field(default=None, kw_only=True)
    check_training: bool = field(default=True, kw_only=True)

    def __getstate__(self) -> dict[str, Any]:
        """Another process gets the loaded Datasets, but examines them and the module itself."""
        return {name: value for name, value in vars(self).items() if name not in ("findings", "_fingerprint")}

    @property
    def own_loop(self) -> str:
        """The argument that has the user's loop or its body; empty if NeuroFed's loop trains."""
        return "train" if self.train else "step" if self.step else ""

    @cached_property
    def data(self) -> ModuleData:
        """The Datasets. Functions that load them are called now, and only once."""
        from workloads.torch_module.datasets import load_data

        test = self.test
        if test is None:
            test = _make_up_examples(self.input_shape or ())
        with fail_on_exit():
            return load_data(self.clients, test, self.collate)

    @cached_property
    def _fingerprint(self) -> str:
        from workloads.torch_module.fingerprint import compute_fingerprint

        return compute_fingerprint(self.data.train, self.collate)

    def compute_data_fingerprint(self) -> str:
        """See `workloads.rules.SharesData`."""
        return self._fingerprint

    def require_same_data(self, fingerprint: str) -> None:
        """See `workloads.rules.SharesData`."""
        from workloads.torch_module.fingerprint import require_same_data

        require_same_data(self._fingerprint, fingerprint)

    @cached_property
    def findings(self) -> dict[object, dict[str, Any]]:
        """What trials of the module have shown, for the newest settings and seed. The tasks of a process share it."""
        return {}


def _make_up_examples(input_shape: Sequence[int]) -> tuple[Any, Any]:
    """Arrays (X, y) with which every machine tries the module in the same way. They show nothing of any site."""
    import numpy as np

    inputs = np.random.default_rng(0).random((_MADE_UP_EXAMPLES, *input_shape), np.float32)
    return inputs, np.arange(_MADE_UP_EXAMPLES) % 2
