"""Batches of sequences that have different lengths."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines.storage import widen
from neuro_engine.layers.base import apply_mask
from neuro_engine.layers.blocks import Chain
from neuro_engine.layers.norms import BatchNorm
from neuro_engine.layers.stateful import override_attribute


def pad_sequences(sequences: Sequence[Tensor]) -> Tensor:
    """Sequences (T_i, ...) as one batch (T, B, ...) for `Masked`, with NaN after the end of each."""
    return nn.utils.rnn.pad_sequence([widen(x) for x in sequences], padding_value=torch.nan)


@mark_engine_module
class Masked(Chain):
    """Named layers that ignore the time steps after the end of each sequence.

    Neurons pass no spikes on in these steps. Batch norms, `Readout` and `OverTime` leave them out.
    """

    def forward(self, x: Tensor, lengths: Tensor | None = None) -> Tensor:
        """Run the layers.

        Args:
            x: input (T, B, ...).
            lengths: time steps of each sequence (B,). With None, the padding is NaN, see `pad_sequences`.

        Raises:
            ValueError: if a length is not from 1 to T, or there is NaN within a sequence.
        """
        lengths = (~x.isnan()).flatten(2).any(2).sum(0) if lengths is None else lengths.to(x.device)
        if lengths.shape != x.shape[1:2] or not ((lengths >= 1) & (lengths <= len(x))).all():
            raise ValueError(f"Masked: expected {x.shape[1]} lengths from 1 to {len(x)}, got {lengths.tolist()}")
        mask = torch.arange(len(x), device=x.device)[:, None] < lengths
        x = apply_mask(x, mask)
        if x.isnan().any():
            raise ValueError("Masked: a sequence contains NaN before its end; NaN may only pad sequences")

        def pack(norm: nn.Module, inputs: tuple[Tensor]) -> Tensor:
            return inputs[0][mask][None] if len(inputs[0]) == len(mask) else inputs[0]

        def unpack(norm: nn.Module, inputs: tuple[Tensor], y: Tensor) -> Tensor:
            if y.shape[1] != mask.sum():  # a norm after a reduction over time
                return y
            return y.new_zeros(*mask.shape, *y.shape[2:]).index_put((mask,), y[0])

        with override_attribute(self.modules(), "_mask", mask), ExitStack() as hooks:
            for part in self.modules():
                if isinstance(part, BatchNorm) and part.training:
                    hooks.enter_context(part.register_forward_pre_hook(pack))
                    hooks.enter_context(part.register_forward_hook(unpack))
            return super().forward(x)
