"""Combines the two streams: alternating co-attention, and fusion weights that are learned for each class."""

from __future__ import annotations

from typing import Any, NamedTuple

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from workloads.tclsta.settings import Collaboration
from workloads.tclsta.two_streams.heads import create_output_layer
from workloads.tclsta.two_streams.stages import StageClock

_KEEP_PROBABILITY = 0.5
_FUSION_LR_FACTOR = 10.0
"""A fusion weight is a single logit, which must move by about 3 in a hundred steps to silence a stream."""


@mark_workload_module
class Dropout(nn.Module):
    """In training, half of the values become 0 and the others are doubled. The random numbers come from the clock.

    Args:
        clock: has the random generator.
    """

    def __init__(self, clock: StageClock) -> None:
        super().__init__()
        self.noise = clock.noise

    def forward(self, x: Tensor) -> Tensor:
        """Apply dropout to a tensor of any shape."""
        if not self.training:
            return x
        kept = torch.empty_like(x, device="cpu").bernoulli_(_KEEP_PROBABILITY, generator=self.noise)
        return x * kept.div_(_KEEP_PROBABILITY).to(x.device)


@mark_workload_module
class GuidedAttention(nn.Module):
    """Attention over frames: h = tanh(W X + V guide), a = softmax_t(w . dropout(h)), and the mean of X weighted by a.

    Args:
        features: features D of a frame, and of the guide.
        clock: see `Dropout`.
        guided: False for attention without a guide.
    """

    def __init__(self, features: int, clock: StageClock, *, guided: bool) -> None:
        super().__init__()
        self.key = nn.Linear(features, features)
        self.guide = nn.Linear(features, features, bias=False) if guided else None
        self.query = nn.Linear(features, 1, bias=False)
        self.dropout = Dropout(clock)

    def forward(self, x: Tensor, guide: Tensor | None = None) -> tuple[Tensor, Tensor]:
        """Map frames (T, B, D) and a guide (B, D) to the attended frame (B, D) and the attention (T, B)."""
        current = self.key(x)
        if self.guide is not None and guide is not None:
            current = current + self.guide(guide)
        attention = self.query(self.dropout(torch.tanh(current))).squeeze(2).softmax(0)
        return torch.einsum("tb,tbd->bd", attention, x), attention


@mark_workload_module
class CoAttention(nn.Module):
    """Alternating co-attention (Lu et al. 2016), as in the authors' code, with D features instead of 2048.

    The motion stream attends to itself. The result guides the static stream, and the result of that guides the motion
    stream again. The last two results are added and classified.

    Args:
        features: features of a frame in both streams.
        hidden: D.
        classes: classes K.
        clock: see `Dropout`.
    """

    def __init__(self, features: int, hidden: int, classes: int, clock: StageClock) -> None:
        super().__init__()
        self.static_in = nn.Linear(features, hidden)
        self.motion_in = nn.Linear(features, hidden)
        self.motion_self = GuidedAttention(hidden, clock, guided=False)
        self.static_by_motion = GuidedAttention(hidden, clock, guided=True)
        self.motion_by_static = GuidedAttention(hidden, clock, guided=True)
        self.hidden = nn.Linear(hidden, hidden)
        self.out = create_output_layer(hidden, classes)
        self.dropout = Dropout(clock)

    def forward(self, static: Tensor, motion: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        """Map features (T, B, C) of both streams to logits (B, K) and the last attentions (T, B), static first."""
        s = self.dropout(torch.tanh(self.static_in(static)))
        m = self.dropout(torch.tanh(self.motion_in(motion)))
        motion_guide, _ = self.motion_self(m)
        static_summary, static_attention = self.static_by_motion(s, motion_guide)
        motion_summary, motion_attention = self.motion_by_static(m, static_summary)
        joined = self.dropout(torch.tanh(self.hidden(self.dropout(static_summary + motion_summary))))
        return self.out(joined), static_attention, motion_attention


@mark_workload_module
class Fusion(nn.Module):
    """score_c = w_c p_static(c) + (1 - w_c) p_motion(c), normalised, with w = sigmoid(logits), 0.5 at first.

    Two weights with the sum 1 are one number: the softmax of a pair is the sigmoid of its difference.

    Args:
        weights: number of learned weights: K, or 1 for all classes, or 0 for a fixed weight of 0.5.
    """

    def __init__(self, weights: int) -> None:
        super().__init__()
        self.logits = nn.Parameter(torch.zeros(weights)) if weights else None

    @property
    def static_weight(self) -> Tensor:
        """w, the weight of the static stream (K,) or (1,)."""
        return torch.full((1,), 0.5) if self.logits is None else torch.sigmoid(self.logits)

    def forward(self, static: Tensor, motion: Tensor) -> Tensor:
        """Combine the probabilities (B, K) of both streams."""
        mixed = torch.lerp(motion, static, self.static_weight)
        return mixed / mixed.sum(1, keepdim=True)


def group_parameters(network: nn.Module, lr: float) -> list[dict[str, Any]]:
    """An optimizer's groups of parameters. The first has `lr`, and the logits of a `Fusion` have a higher rate."""
    logits = [p for module in network.modules() if isinstance(module, Fusion) for p in module.parameters()]
    others = [p for p in network.parameters() if all(p is not one for one in logits)]
    groups = [{"params": others, "lr": lr}, {"params": logits, "lr": _FUSION_LR_FACTOR * lr}]
    return groups if logits else groups[:1]


class CollaborationOutput(NamedTuple):
    """The output of the collaboration for a batch."""

    probability: Tensor
    """(B, K): the final score."""
    log_probabilities: list[Tensor]
    """Log-probabilities (B, K) of each part with learned parameters. The loss of a part is the cross-entropy."""


@mark_workload_module
class CollaborationHead(nn.Module):
    """Fusion and co-attention, or only one of them.

    Args:
        kind: which parts to use.
        features: features of a frame.
        hidden: width of the co-attention.
        classes: classes K.
        clock: see `Dropout`.
    """

    def __init__(self, kind: Collaboration, features: int, hidden: int, classes: int, clock: StageClock) -> None:
        super().__init__()
        lengths: dict[str, int | None] = {"fixed": 0, "global": 1, "co-attention": None}
        weights = lengths.get(kind, classes)
        self.fusion = None if weights is None else Fusion(weights)
        self.coattention = CoAttention(features, hidden, classes, clock) if kind in ("co-attention", "both") else None

    def forward(self, features: tuple[Tensor, Tensor], probabilities: tuple[Tensor, Tensor]) -> CollaborationOutput:
        """Compute the final score from features (T, B, C) and probabilities (B, K) of both streams, static first.

        With both parts it is the mean of their probabilities.
        """
        parts = []
        log_probabilities = []
        if self.fusion is not None:
            parts.append(self.fusion(*probabilities))
            if self.fusion.logits is not None:
                log_probabilities.append(parts[-1].clamp_min(torch.finfo(torch.float32).tiny).log())
        if self.coattention is not None:
            log_probabilities.append(F.log_softmax(self.coattention(*features)[0], 1))
            parts.append(log_probabilities[-1].exp())
        return CollaborationOutput(torch.stack(parts).mean(0), log_probabilities)
