"""Lets Flower's own ServerApp send and get the `state_dict` of a user's module, under the module's names."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol, runtime_checkable

import torch

from neurofed.errors import ConfigError
from worker.trainer import Arrays

if TYPE_CHECKING:
    from neuro_engine.interop.adapted_module import AdaptedModule


@runtime_checkable
class _ModuleTask(Protocol):
    @property
    def adapted(self) -> AdaptedModule: ...


@dataclass(frozen=True, slots=True)
class ModuleState:
    """A `state_dict` of a task's module that a ServerApp has sent."""

    adapted: AdaptedModule
    received: Arrays

    @classmethod
    def find(cls, received: Arrays, task: object) -> ModuleState | None:
        """The model of a message, if it has the module's names and these are not the network's."""
        if not isinstance(task, _ModuleTask) or received.keys() == task.adapted.network.state_dict().keys():
            return None
        is_modules = received.keys() == task.adapted.call.module.state_dict().keys()
        return cls(task.adapted, received) if is_modules else None

    def to_network(self) -> Arrays:
        """The same model as the network has it.

        Raises:
            ConfigError: if a tensor has another shape than in this worker's module, or a constant has another value.
        """
        adapted = self.adapted
        own = adapted.restore_state(adapted.network.state_dict())
        state = {name: torch.tensor(self.received[name]).to(x.dtype) if x.numel() else x for name, x in own.items()}
        for name, x in state.items():
            if x.shape != own[name].shape:
                raise ConfigError(
                    f"expected {name!r} of the shape {tuple(own[name].shape)}, got {tuple(x.shape)}: send the state of "
                    "the workload's module"
                )
        imported = adapted.import_state(state)
        restored = adapted.restore_state(imported)
        for name, _ in adapted.call.module.named_buffers():
            is_lost = name in own and torch.equal(restored[name], own[name]) and not name.endswith("batches_tracked")
            if is_lost and not torch.allclose(state[name].double(), own[name].double()):
                raise ConfigError(
                    f"{name!r} is a constant, and has another value on this worker: give it a fixed value in the "
                    "function that makes the module"
                )
        return {name: imported[name].numpy(force=True) for name in adapted.network.state_dict()}

    def to_module(self, trained: Arrays) -> Arrays:
        """A trained model under the module's names. The state of neurons returns as it came."""
        state = {**self.adapted.network.state_dict(), **{name: torch.tensor(x) for name, x in trained.items()}}
        restored = self.adapted.restore_state(state)
        return {name: restored[name].numpy() if restored[name].numel() else x for name, x in self.received.items()}
