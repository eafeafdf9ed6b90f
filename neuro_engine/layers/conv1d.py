"""A spiking convolution along one axis."""

from __future__ import annotations

from torch import Tensor

from neuro_engine.built_in import mark_engine_module
from neuro_engine.layers.base import check_input
from neuro_engine.layers.norms import NormFactory, NormName
from neuro_engine.layers.spiking import SpikingConv2d
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import Surrogate


@mark_engine_module
class SpikingConv1d(SpikingConv2d):
    """Spiking convolution: (T, B, C, L) to spikes (T, B, C', L'). The arguments are those of `SpikingConv2d`.

    It runs on maps of one row, so its weights are (C', C / groups, 1, k).
    """

    def __init__(
        self,
        in_channels: int,
        out_channels: int,
        kernel_size: int,
        stride: int = 1,
        padding: int | str = 0,
        *,
        groups: int = 1,
        dilation: int = 1,
        norm: NormName | NormFactory = "weight",
        neuron: LIF | None = None,
        surrogate: Surrogate | None = None,
        analog_input: bool = False,
    ) -> None:
        super().__init__(
            in_channels, out_channels, (1, kernel_size), stride, padding if isinstance(padding, str) else (0, padding),
            groups=groups, dilation=dilation, norm=norm, neuron=neuron, surrogate=surrogate, analog_input=analog_input,
        )  # fmt: skip

    def forward(self, x: Tensor) -> Tensor:
        return super().forward(self._row(x)).squeeze(3)

    def current(self, x: Tensor) -> Tensor:
        return super().current(self._row(x)).squeeze(3)

    def residual(self, x: Tensor, skip: Tensor | None = None) -> tuple[Tensor, Tensor]:
        spikes, current = super().residual(self._row(x), None if skip is None else skip.unsqueeze(3))
        return spikes.squeeze(3), current.squeeze(3)

    def _record(self, membrane: Tensor) -> None:
        super()._record(membrane.squeeze(3))

    def _row(self, x: Tensor) -> Tensor:
        check_input(self.name, x, self._features[0], "L")
        return x.unsqueeze(3)
