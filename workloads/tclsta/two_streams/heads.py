"""The three heads of a stream: connection, spatial attention and temporal attention. The host computes them in fp32.

Their last layers start at zero, so an untrained head gives all classes the same score.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from workloads.tclsta.settings import Temporal
from workloads.weighted import weighted_sum

_CAM_GAIN = 4.0
"""Factor on the CAM's initial weights. Torch's initial weights are for inputs of variance 1, but spikes are sparse."""


def create_output_layer(features: int, classes: int) -> nn.Linear:
    """A last layer from (..., F) to logits (..., K). It starts at zero."""
    layer = nn.Linear(features, classes)
    nn.init.zeros_(layer.weight)
    nn.init.zeros_(layer.bias)
    return layer


@mark_workload_module
class SpatialAttention(nn.Module):
    """Spatial attention: the class-activation map (CAM) of a small convolutional branch.

    F_k = relu(conv3x3(L)), logits_s = W mean_ij F + b. For the class c with the highest score in a frame,
    A(i, j) = sum_k W_ck F_k(i, j).

    Args:
        channels: channels C of the maps L.
        filters: filters of the convolution.
        classes: classes K.
    """

    def __init__(self, channels: int, filters: int, classes: int) -> None:
        super().__init__()
        self.conv = nn.Conv2d(channels, filters, 3, padding=1)
        self.out = create_output_layer(filters, classes)
        with torch.no_grad():
            self.conv.weight *= _CAM_GAIN

    def forward(self, maps: Tensor) -> tuple[Tensor, Tensor]:
        """Map features (N, C, H, W) to logits (N, K) and the map A (N, H, W) of the class with the highest score."""
        activation = F.relu(self.conv(maps))
        logits = self.out(activation.mean((2, 3)))
        weights = self.out.weight[logits.argmax(1)]
        return logits, weighted_sum(weights, activation.flatten(2)).view_as(activation[:, 0])


def weighted_pool(maps: Tensor, saliency: Tensor) -> Tensor:
    """Pool maps L (N, C, H, W) with a map A (N, H, W): g = sum_ij softmax(A)_ij L_ij (N, C)."""
    attention = saliency.flatten(1).softmax(1)
    return torch.einsum("np,ncp->nc", attention, maps.flatten(2))


@mark_workload_module
class TemporalAttention(nn.Module):
    """Temporal attention: alpha_t = softmax_t(u . tanh(V h_t)), logits = W sum_t alpha_t h_t + b.

    Args:
        features: features C of a frame.
        hidden: width of the LSTM and of the attention.
        classes: classes K.
        kind: with "lstm", h_t comes from an LSTM over the frames. With "attention", h_t = g_t, and the order of the
            frames has no effect. With "mean", all frames also have the same weight.
    """

    def __init__(self, features: int, hidden: int, classes: int, kind: Temporal) -> None:
        super().__init__()
        self.lstm = nn.LSTM(features, hidden) if kind == "lstm" else None
        width = hidden if kind == "lstm" else features
        self.key = nn.Linear(width, hidden)
        self.query = nn.Linear(hidden, 1, bias=False)
        self.out = create_output_layer(width, classes)
        if kind == "mean":
            self.query.weight.requires_grad_(False).zero_()

    def forward(self, features: Tensor) -> tuple[Tensor, Tensor]:
        """Map features (T, B, C) to logits (B, K) and attention (T, B), which sums to 1 over the frames."""
        states = features if self.lstm is None else self.lstm(features)[0]
        attention = self.query(torch.tanh(self.key(states))).squeeze(2).softmax(0)
        return self.out(torch.einsum("tb,tbc->bc", attention, states)), attention


class StreamOutput(NamedTuple):
    """The output of a stream's heads for a batch. All scores are log-probabilities (B, K)."""

    features: Tensor
    """(T, B, C): the pooled features g of the frames, normalised."""
    connection: Tensor
    """Score of the connection head, as mean over the frames. Its cross-entropy is loss_c."""
    saliency: Tensor
    """Score of the spatial head, as mean over the frames. Its cross-entropy is loss_s."""
    temporal: Tensor
    """Score of the temporal head. Its cross-entropy is loss_t."""
    spatial_attention: Tensor
    """(T, B, H, W): weight of each position. The weights of a frame sum to 1."""
    temporal_attention: Tensor
    """(T, B): weight of each frame. The weights of a clip sum to 1."""
    probability: Tensor
    """(B, K): the score of the stream: the mean of its heads' probabilities."""


@mark_workload_module
class StreamHeads(nn.Module):
    """The heads of one stream.

    Args:
        channels: channels C of the backbone's maps.
        hidden: width of the heads.
        classes: classes K.
        temporal: see `TemporalAttention`.
        weighted: True to weight positions by the class-activation map, False to take their mean.
    """

    def __init__(self, channels: int, hidden: int, classes: int, *, temporal: Temporal, weighted: bool) -> None:
        super().__init__()
        self.weighted = weighted
        self.saliency = SpatialAttention(channels, hidden, classes)
        self.connection = create_output_layer(channels, classes)
        self.temporal = TemporalAttention(channels, hidden, classes, temporal)

    def forward(self, maps: Tensor, link: Callable[[Tensor], Tensor]) -> StreamOutput:
        """Compute all scores from maps (T, B, C, H, W). `link` is applied to the features of the temporal head.

        Pass `Tensor.detach` to train only the temporal head.
        """
        frames = maps.shape[:2]
        flat = maps.flatten(0, 1)
        logits_s, activation = self.saliency(flat)
        if not self.weighted:
            activation = torch.zeros_like(activation)
        pooled = weighted_pool(flat, activation)
        # Firing rates are small and similar. After normalisation the last layers learn in fewer rounds.
        pooled = F.layer_norm(pooled, (self.connection.in_features,))
        by_frame = [F.log_softmax(logits, 1).view(*frames, -1) for logits in (self.connection(pooled), logits_s)]
        features = pooled.view(*frames, -1)
        logits_t, attention = self.temporal(link(features))
        temporal = F.log_softmax(logits_t, 1)
        heads = [*(scores.exp().mean(0) for scores in by_frame), temporal.exp()]
        return StreamOutput(
            features,
            by_frame[0].mean(0),
            by_frame[1].mean(0),
            temporal,
            activation.flatten(1).softmax(1).view(*frames, *activation.shape[1:]),
            attention,
            torch.stack(heads).mean(0),
        )
