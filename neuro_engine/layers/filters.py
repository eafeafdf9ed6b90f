"""Layers that change each feature by itself. The host computes them, and a trace does not count them."""

from __future__ import annotations

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines.storage import widen
from neuro_engine.layers.base import TemporalLayer


@mark_engine_module
class Scale(nn.Module):
    """Multiply each feature by a learned factor. `state_dict`: `scale`.

    Args:
        scale: the factors, in a shape that broadcasts to the features of one sample.
    """

    def __init__(self, scale: Tensor) -> None:
        super().__init__()
        self.scale = nn.Parameter(scale.detach().clone())

    def forward(self, x: Tensor) -> Tensor:
        """Scale each time step."""
        return widen(x) * widen(self.scale)

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. A product with a factor counts as values."""
        return True


@mark_engine_module
class Constant(nn.Module):
    """A tensor that a `Graph` adds to an output or multiplies it with, such as positions. `state_dict`: `value`.

    Args:
        value: the tensor, in a shape that broadcasts to the features of one sample.
        learn: True if it is trained.
    """

    def __init__(self, value: Tensor, *, learn: bool = True) -> None:
        super().__init__()
        self.value = nn.Parameter(widen(value.detach()).clone(), learn)

    def forward(self, x: Tensor) -> Tensor:
        """Return the tensor, whatever the input is."""
        return self.value


@mark_engine_module
class Delay(TemporalLayer):
    """Pass each feature on some time steps later, and zeros before.

    Args:
        steps: the delays in time steps, in a shape that broadcasts to the features of one sample.
    """

    steps: Tensor

    def __init__(self, steps: Tensor | int) -> None:
        super().__init__()
        self.register_buffer("steps", torch.as_tensor(steps), persistent=False)
        if self.steps.is_floating_point() or bool((self.steps < 0).any()):
            raise ValueError(f"expected delays of whole time steps, at least 0, got {steps}")

    def forward(self, x: Tensor) -> Tensor:
        """Delay the input (T, B, ...)."""
        state, new = self._variables(x), len(x)
        x = torch.cat([state["past"].transpose(0, 1), x]) if state else x
        state["past"] = x[max(0, len(x) - int(self.steps.max())) :].transpose(0, 1)
        delayed = torch.zeros_like(x)
        for steps in self.steps.unique().tolist():
            selected = (self.steps == steps).to(x.dtype)
            delayed[steps:] += x[: max(0, len(x) - steps)] * selected
        return delayed[-new:]

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. Spikes stay spikes."""
        return values


@mark_engine_module
class SynapseFilter(TemporalLayer):
    """A current that each spike raises by 1, and that decays while no spike comes: (T, B, ...) to values (T, B, ...).

        i[t] = i[t-1] - (1 - x[t]) i[t-1] / tau + x[t]

    `state_dict`: `rate_logit` if tau is learned; 1 / tau is its sigmoid.

    Args:
        tau: time constant in time steps, above 1.
        learn: True if the time constant is a trained parameter.

    Raises:
        ValueError: if `tau` is not above 1.
    """

    rate_logit: nn.Parameter | None

    def __init__(self, tau: float = 100.0, *, learn: bool = False) -> None:
        super().__init__()
        if tau <= 1.0:
            raise ValueError(f"expected a time constant tau above 1 time step, got {tau!r}")
        self.tau = tau
        logit = nn.Parameter(torch.logit(torch.tensor(1.0 / tau))) if learn else None
        self.register_parameter("rate_logit", logit)

    def forward(self, x: Tensor) -> Tensor:
        """Filter the spikes."""
        rate = 1.0 / self.tau if self.rate_logit is None else torch.sigmoid(self.rate_logit)
        state, currents = self._variables(x), []
        for frame in widen(x):
            before = state.get("current", 0.0)
            state["current"] = before - (1 - frame) * before * rate + frame
            currents.append(state["current"])
        return torch.stack(currents)

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. A current is values."""
        return True
