"""Stages of a backbone that give one vector of features for each image."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Self, cast

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.engines.exporting import compute_constant
from neuro_engine.kernels.choice import is_exporting
from neuro_engine.layers import Chain
from neuro_engine.models.pretrained.stages import run_stages
from neuro_engine.models.pretrained.trainable import RoundedStages, list_trainable_convs
from neuro_engine.models.pretrained.trained_stages import train_stages_at_once
from workloads.pretrained.family import Backbone

_BIAS_UNIT = 256.0


@mark_workload_module
class PooledStages(Chain):
    """Stages of a backbone. They return a vector (1, B, F): the mean of each channel over a stage's blocks and places.

    Args:
        backbone: has the weights.
        stages: their numbers. The input is images (1, B, 3, S, S), or the vector of the earlier stages.
        size: S.
        trainable: whether they get their own weights, with gradients.
        keeps_maps: whether the vector ends with the last maps, for later stages.
        embeds: whether the vector has only the means of the stage before the last, and then the backbone's embedding.
            That has the length `max_spikes`, so no feature exceeds this number.
    """

    def __init__(
        self,
        backbone: Backbone,
        stages: range,
        size: int,
        *,
        trainable: bool,
        keeps_maps: bool = False,
        embeds: bool = False,
    ) -> None:
        super().__init__(dict(backbone.network(stages[0], stages[-1], trainable=trainable).layers) if stages else {})
        info, before = backbone.info, stages.start - 1
        side = math.ceil(size / info.stride(before)) if before else size
        self._maps_shape = (info.channels(before) if before else info.input.channels, side, side)
        self._earlier_means = sum(map(info.channels, range(1, stages.start)))
        self._trainable, self._keeps_maps = trainable, keeps_maps
        self._embedder = backbone if embeds else None

    def forward(self, x: Tensor) -> Tensor:
        """Compute the vector. That of frozen stages is rounded to float16, in which it is cached."""
        parts = []
        if x.dim() == 3:
            parts, maps = [x[..., : self._earlier_means]], x[..., self._earlier_means :]
            x = maps.reshape(*maps.shape[:2], *self._maps_shape)
        for output in run_stages(self._choose_stages(), x, means=True):
            x = output.maps
            parts.append(cast(Tensor, output.means))
        if self._embedder:
            embeddings = self._embedder.embed(x[0]).to(x.device) * self._embedder.info.max_spikes
            parts = [*parts[-2:-1], embeddings[None]]
        vector = torch.cat([*parts, x.flatten(2).float()] if self._keeps_maps else parts, 2)
        return vector if self._trainable else vector.half().float()

    def _choose_stages(self) -> list[nn.Module]:
        return list(self.values())

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. The stages know their input, and means are values."""
        return True


@mark_workload_module
class TunedStages(PooledStages):
    """The first stages of a backbone, to be fine-tuned. They evaluate and predict with their weights rounded.

    So they run in the integer kernel, and an image gives the same features in any batch and on any CPU.
    """

    def __init__(self, backbone: Backbone, stages: int, size: int) -> None:
        super().__init__(backbone, range(1, stages + 1), size, trainable=True)
        self._rounded: RoundedStages | None = None
        for conv in list_trainable_convs(self):
            conv.scale_bias(_BIAS_UNIT)

    def forward(self, x: Tensor) -> Tensor:
        """Compute the vector, in training with one kernel call if that is possible."""
        if torch.is_grad_enabled():
            images = x.reshape(*x.shape[:2], *self._maps_shape) if x.dim() == 3 else x
            if (vector := train_stages_at_once(self._choose_stages(), images)) is not None:
                return vector
        return super().forward(x)

    def _choose_stages(self) -> list[nn.Module]:
        if self.training or torch.is_grad_enabled():
            self._rounded = None
            return list(self.values())
        if self._rounded is None or self._rounded.is_outdated:
            self._rounded = self._round()
        return self._rounded.connect()

    def _round(self) -> RoundedStages:
        return compute_constant(lambda: RoundedStages(list(self.values())))

    def _save_to_state_dict(self, *arguments: Any) -> None:
        if not is_exporting():
            self._rounded = None  # `load_state` writes into these tensors, which torch does not notice
        super()._save_to_state_dict(*arguments)

    def _apply(self, fn: Callable[[Tensor], Tensor], recurse: bool = True) -> Self:
        self._rounded = None
        return super()._apply(fn, recurse)  # type: ignore[no-any-return, no-untyped-call]

    def __getstate__(self) -> dict[str, Any]:
        return {**super().__getstate__(), "_rounded": None}  # type: ignore[no-untyped-call]
