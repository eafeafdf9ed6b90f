"""What a training step changes besides the weights, saved so that the step can be undone."""

from __future__ import annotations

import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy


def _has_changing_buffers(module: nn.Module) -> bool:
    """A class says with `_has_constant_buffers` that no forward pass writes to them."""
    return bool(module._buffers) and not getattr(module, "_has_constant_buffers", False)


class StepState:
    """Saves and restores a network's buffers, such as the statistics of batch norms, and its random generators.

    The generators are torch's default ones, and those that are attributes of a module.
    """

    def __init__(self, network: nn.Module) -> None:
        modules = list(network.modules())
        self._modules = [module for module in modules if _has_changing_buffers(module)]
        own = {id(v): v for module in modules for v in vars(module).values() if isinstance(v, torch.Generator)}
        self._generators = [torch.default_generator, *torch.cuda.default_generators, *own.values()]
        self.save()

    def save(self) -> None:
        """Remember the current state."""
        self._draws = [generator.get_state() for generator in self._generators]
        self._buffers = [
            (module, name, buffer, saved)
            for (module, name, buffer), saved in zip(self._list_buffers(), self.copy_buffers(), strict=True)
        ]

    def _list_buffers(self) -> list[tuple[nn.Module, str, Tensor]]:
        return [
            (module, name, buffer)
            for module in self._modules
            for name, buffer in module._buffers.items()
            if buffer is not None and buffer.layout == torch.strided and not is_lazy(buffer)
        ]

    def copy_buffers(self) -> list[Tensor]:
        """The values that the buffers have now."""
        return [buffer.detach().clone() for *_, buffer in self._list_buffers()]

    def has_drawn(self) -> bool:
        """Whether a generator has given random numbers since the state was saved."""
        return not all(map(torch.equal, self._draws, (generator.get_state() for generator in self._generators)))

    def restore_buffers(self) -> None:
        """Give the buffers their saved values, also those that a module has replaced with new tensors."""
        for module, name, buffer, saved in self._buffers:
            module._buffers[name] = buffer
            if buffer.shape != saved.shape:
                module._buffers[name] = saved.clone()
            elif not torch.equal(buffer, saved):  # a constant may be expanded, and then cannot be written
                buffer.detach().copy_(saved)

    def restore_generators(self) -> None:
        """Make the generators repeat their numbers."""
        for generator, state in zip(self._generators, self._draws, strict=True):
            generator.set_state(state)
