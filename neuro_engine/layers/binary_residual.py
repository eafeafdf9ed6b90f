"""A residual block whose output is binary spikes."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import cast

from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.layers.base import follow
from neuro_engine.layers.current import count_current
from neuro_engine.layers.spiking import SpikingLayer
from neuro_engine.synapse import ConvSynapse


@mark_engine_module
class BinaryResidual(nn.Module):
    """Adds the shortcut to the current of its last neurons, as the Spiking ResNet of Hu et al. (2021) does.

    So the next layer gets spikes and only adds. `Residual` adds after the neurons, which gives counts.
    `state_dict`: the keys of the layers, after `conv1.`, `conv2.`, ... and `shortcut.`.

    Args:
        body: the layers in order.
        shortcut: a layer whose current is added. Its neurons are not used. None adds the input spikes.
    """

    def __init__(self, body: Sequence[SpikingLayer], shortcut: SpikingLayer | None = None) -> None:
        super().__init__()
        for number, layer in enumerate(body, 1):
            self.add_module(f"conv{number}", layer)
        self.shortcut = shortcut
        if shortcut is not None:
            shortcut.leak_logit = shortcut.threshold = None
        for part in (*body, shortcut):
            if part is not None and isinstance(part.synapse, ConvSynapse):
                part.synapse = replace(part.synapse, native_backward=True)

    @property
    def body(self) -> dict[str, SpikingLayer]:
        """The layers of the main branch, by name."""
        return {name: cast(SpikingLayer, layer) for name, layer in self.named_children() if name != "shortcut"}

    def forward(self, x: Tensor) -> Tensor:
        """Run both branches on the input (T, B, ...), and return the spikes of the last layer.

        Raises:
            ValueError: if the currents of body and shortcut have different shapes.
        """
        *first_layers, last = self.body.values()
        inner = x
        for layer in first_layers:
            inner = layer(inner)
        if self.shortcut is None:
            return last.fire_with_skip(inner, x)
        skip = self.shortcut.current(x)
        if last.trace is not None and not self.shortcut.norm.on_current:  # a batch norm has counted the stored current
            count_current(last.trace, self.shortcut.name, skip, read=False)
            count_current(last.trace, last.name, skip, read=True)
        return last.fire_with_skip(inner, skip)

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`."""
        if self.shortcut is not None:
            follow(self.shortcut, values)
        for layer in self.body.values():
            values = follow(layer, values)
        return values
