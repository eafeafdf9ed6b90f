"""Blocks of layers: chains and residual blocks."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Literal, get_args

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.layers.base import follow

Connect = Literal["add", "and", "iand"]


@mark_engine_module
class Chain(nn.ModuleDict):
    """Named layers that run one after the other.

    Args:
        layers: the layers by name, in order.
    """

    _replay: Callable[[Chain, Tensor], Tensor] | None = None
    """Runs the layers, as a CUDA graph if it can. A network sets it during a training step."""
    _gpu: torch.device | None = None
    """Where `move_layers` has put the layers."""

    def __init__(self, layers: Mapping[str, nn.Module]) -> None:
        super().__init__(layers)

    def forward(self, x: Tensor) -> Tensor:
        """Run the layers on the input (T, B, ...) and return the output of the last one."""
        run = self._replay or Chain._run_layers
        if self._gpu is not None and getattr(x, "is_cpu", True):  # a user's module may take `Arguments`
            return run(self, move_input(x, self._gpu)).cpu()
        return run(self, x)

    def _run_layers(self, x: Tensor) -> Tensor:
        for layer in self.values():
            x = layer(x)
        return x

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. Goes through the chain layer by layer."""
        for layer in self.values():
            values = follow(layer, values)
        return values


def move_layers(chain: Chain, gpu: torch.device) -> None:
    """Move layers to a GPU. They still take an input from the CPU, and then return their output there."""
    chain.to(gpu)
    chain._gpu = gpu


def move_input(x: Tensor, gpu: torch.device, **options: Any) -> Tensor:
    """`x.to(gpu)`. If all time steps of the input share their memory, they do so there, too."""
    if isinstance(x, Tensor) and x.dim() and x.stride(0) == 0:
        return x[:1].to(gpu, **options).expand(x.shape)
    return x.to(gpu, **options)


def _as_module(layers: nn.Module | Mapping[str, nn.Module]) -> nn.Module:
    return layers if isinstance(layers, nn.Module) else Chain(layers)


@mark_engine_module
class Residual(nn.Module):
    """A block with a shortcut: g(A, S) of the body's spikes A and the shortcut's spikes S.

    This is the residual block of SEW ResNet (Fang et al. 2021).

    | connect | g(A, S) | output |
    |---|---|---|
    | "add" | A + S | counts 0, 1, 2, ..., which cost the next layer as much as analog values |
    | "and" | A S | spikes |
    | "iand" | (1 - A) S | spikes; those of the shortcut where the body does not fire |

    Args:
        body: a module, or layers by name.
        shortcut: a module, or layers by name; None passes the input on unchanged.
        connect: the name of the function g.

    Raises:
        ValueError: if there is no function of that name.
    """

    def __init__(
        self,
        body: nn.Module | Mapping[str, nn.Module],
        shortcut: nn.Module | Mapping[str, nn.Module] | None = None,
        connect: Connect = "add",
    ) -> None:
        super().__init__()
        if connect not in get_args(Connect):
            raise ValueError(f"unknown connect={connect!r}; use one of {sorted(get_args(Connect))}")
        self.body, self.connect = _as_module(body), connect
        self.shortcut = nn.Identity() if shortcut is None else _as_module(shortcut)

    def forward(self, x: Tensor) -> Tensor:
        """Run both branches on the input (T, B, ...) and combine them.

        Raises:
            ValueError: if the outputs of body and shortcut have different shapes.
        """
        a, s = self.body(x), self.shortcut(x)
        if a.shape != s.shape:
            raise ValueError(
                f"Residual: body and shortcut must return the same shape, got {tuple(a.shape)} and {tuple(s.shape)}"
            )
        if self.connect == "add":
            return a + s  # type: ignore[no-any-return]
        return a * s if self.connect == "and" else (1 - a) * s  # type: ignore[no-any-return]

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. A sum counts as values."""
        branches = [follow(self.body, values), follow(self.shortcut, values)]
        return self.connect == "add" or any(branches)
