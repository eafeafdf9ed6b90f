"""TCLSTA's network on the fixed features of a clip.

chip    maps of each stream -> a spiking convolution, one time step for each frame
host    spikes -> the paper's heads and co-attention;  summaries -> linear heads;  fusion of all scores
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import nullcontext
from functools import partial

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.engines.storage import widen
from neuro_engine.layers import SpikingConv2d, follow
from neuro_engine.neuron import LIF
from workloads.pretrained.backbone import compute_maps
from workloads.pretrained.family import Backbone
from workloads.pretrained.network import WithBackbone
from workloads.pretrained.statistics import DETECTOR_RIDGE
from workloads.readers.clips.views import LEVELS, ViewReader, split_vector
from workloads.tclsta.pretrained.descriptors import MAX_CONTRAST
from workloads.tclsta.pretrained.features import FeatureLayout, FineLayout, StaticFeatures, compute_hog, describe_spikes
from workloads.tclsta.pretrained.fusion import EQUAL_WEIGHT, LinearHeads
from workloads.tclsta.settings import Settings
from workloads.tclsta.two_streams.collaboration import CollaborationOutput, Dropout
from workloads.tclsta.two_streams.heads import StreamOutput, create_output_layer
from workloads.tclsta.two_streams.model import ModelOutput, TwoStreams, build_heads
from workloads.tclsta.two_streams.stages import Stage, StageClock

_MOTION_MEAN, _MOTION_STD, _FINE_MEAN, _FINE_STD = 0.08, 0.1, 0.7 / MAX_CONTRAST, 0.55 / MAX_CONTRAST
"""About those of the motion maps of real videos."""
_STATIC_SCALE = 0.1
"""Small inputs and large weights, because one of Adam's steps on thousands of inputs would saturate a neuron."""
FINE_MOTION_FACTOR = 2.0
"""On the scores of the linear heads of motion. Least squares favours the surer stream more than accuracy does."""
FINE_RIDGE = 1.0
_SQRT_EPSILON, _COINCIDENCE_GAIN = 1e-3, 0.4
LOGITS_PER_SCORE = 10.0
_SMOOTHING = 0.1
"""This share of a trained head's probability is spread over all classes, so that no head can veto a class."""
_STREAMS = ("static", "motion")
_MIN_WEIGHT = 1e-3


@mark_workload_module
class StreamLayers(nn.Module):
    """The spiking layers of both streams: from feature vectors (1, B, ...) to a vector with the spikes of each."""

    def __init__(self, layout: FeatureLayout, channels: int, leak: float) -> None:
        super().__init__()
        self._layout = layout
        self._fine = isinstance(layout, FineLayout)
        stride = 2 if self._fine else 1
        side = layout.motion[-1] // stride
        self.shapes = [(layout.static[0], channels, *layout.static[2:]), (layout.motion[0], channels, side, side)]
        self.static = _create_layer(layout.static[1], channels, 1 if layout.pools_places else 3, leak)
        self.motion = _create_layer(layout.motion[1], channels, 3, leak, stride)
        if self._fine:
            self.static.weight.detach().div_(_STATIC_SCALE)

    def forward(self, x: Tensor) -> Tensor:
        _, static, motion = self._layout.unpack(x[0])
        if self._fine:
            inputs = _STATIC_SCALE * F.layer_norm(static, static.shape[1:]), (motion - _FINE_MEAN) / _FINE_STD
        else:  # these maps are sparse. They are not centred, so that the engines can skip their zeros
            size = torch.linalg.vector_norm(static, dim=(1, 2, 3, 4), keepdim=True) / math.sqrt(static[0].numel())
            inputs = static / size.clamp_min(1 / LEVELS), (motion - _MOTION_MEAN) / _MOTION_STD
        spikes = (
            layer(maps.transpose(0, 1).contiguous())
            for layer, maps in zip((self.static, self.motion), inputs, strict=True)
        )
        return torch.cat([maps.transpose(0, 1).flatten(1) for maps in spikes], 1)[None]

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. The features are values."""
        follow(self.static, True)
        follow(self.motion, True)
        return False


def _create_layer(inputs: int, channels: int, kernel: int, leak: float, stride: int = 1) -> SpikingConv2d:
    layer = SpikingConv2d(inputs, channels, kernel, stride, padding=kernel // 2, norm="none", neuron=LIF(leak))
    nn.init.normal_(layer.weight, std=1 / math.sqrt(inputs * kernel**2))
    return layer


@mark_workload_module
class CoincidenceHead(nn.Module):
    """Classifies which channels fire together: their covariance over the places and frames that a stream attends to.

    This is the bilinear pooling of Lin et al. (ICCV 2015). A mean of each channel forgets most of what one layer finds.
    """

    def __init__(self, channels: int, classes: int, clock: StageClock) -> None:
        super().__init__()
        rows, columns = torch.triu_indices(channels, channels)
        self._pairs = rows * channels + columns
        self.dropout = Dropout(clock)
        self.out = create_output_layer(len(rows), classes)

    def forward(self, spikes: Tensor, stream: StreamOutput) -> Tensor:
        """Map a stream's spikes (B, T, C, H, W) to log-probabilities (B, K)."""
        attention = stream.spatial_attention * stream.temporal_attention[..., None, None]
        weights = attention.detach().transpose(0, 1).flatten(1)[:, None]
        places = widen(spikes).transpose(1, 2).flatten(2)
        centred = places - (places * weights).sum(2, keepdim=True)
        covariance = (
            (centred * weights @ centred.transpose(-2, -1)).flatten(1).index_select(1, self._pairs.to(spikes.device))
        )
        roots = covariance * (covariance.abs() + _SQRT_EPSILON).rsqrt()
        return F.log_softmax(self.out(self.dropout(_COINCIDENCE_GAIN * F.layer_norm(roots, roots.shape[1:]))), 1)


@mark_workload_module
class FeatureStreams(TwoStreams):
    """The trained part. Its input is the vectors of `FeatureLayout` (1, B, ...), from 0 to 1.

    Attributes:
        linear: the linear heads of the summaries.
        coincidences: with fine features, one more head of the motion stream.
        fusion: (K, E) the weight of each linear head for each class, if the weights are learned. A stream's trained
            heads get the weight of its linear heads that see the same view.
    """

    def __init__(self, layout: FeatureLayout, settings: Settings, class_names: Sequence[str]) -> None:
        s = settings
        clock = StageClock()
        classes = len(class_names)
        layers = StreamLayers(layout, s.channels, s.leak if s.carry_state else 0.0)
        heads = build_heads(
            s.channels,
            s.hidden,
            classes,
            temporal=s.temporal,
            weighted_pool=s.weighted_pool,
            collaboration="co-attention" if s.collaboration in ("co-attention", "both") else "fixed",
            clock=clock,
        )
        super().__init__(layers, heads, clock)
        self.layout = layout
        self._shapes = layers.shapes
        self._classes = classes
        fine = isinstance(layout, FineLayout)
        ridge = FINE_RIDGE if fine else DETECTOR_RIDGE
        self.linear = LinearHeads(layout.summary_sizes, class_names, balanced=s.balances_head, ridge=ridge)
        self._score_factors = torch.where(self.select_heads("motion") & fine, FINE_MOTION_FACTOR, 1.0)
        self.coincidences = CoincidenceHead(s.channels, classes, clock) if fine else None
        rows = {"fixed": 0, "co-attention": 0, "global": 1}.get(s.collaboration, classes)
        # The difference from equal weights, which is 0 for a class that `--initial` adds
        self.fusion = nn.Parameter(torch.zeros(rows, len(self.layout.summaries))) if rows else None

    @property
    def fusion_weights(self) -> Tensor:
        """(K, E). Those that sums have set get no gradient, because training clips would mislead them."""
        if self.fusion is None:
            return torch.full((self._classes, len(self.layout.summaries)), EQUAL_WEIGHT)
        offsets = torch.where(torch.tensor(self.linear.has_sums), self.fusion.detach(), self.fusion)
        return (EQUAL_WEIGHT + offsets).clamp_min(_MIN_WEIGHT).expand(self._classes, -1)

    def select_heads(self, prefix: str) -> Tensor:
        """(E,): whether the name of each linear head's summary begins so."""
        return torch.tensor([name.startswith(prefix) for name in self.layout.summaries])

    @property
    def static_weight(self) -> Tensor | None:
        weights = self.fusion_weights * self._score_factors
        return None if self.fusion is None else weights[:, self.select_heads("static")].sum(1) / weights.sum(1)

    def create_blank_maps(self, frames: int, size: int) -> list[Tensor]:
        return [torch.zeros(shape[0], 1, *shape[1:]) for shape in self._shapes]

    def count_coincidence_macs(self) -> int:
        """The multiply-accumulates of a forward pass of `coincidences`, for one clip."""
        shape = self._shapes[1]
        return math.prod(shape) * shape[1] + self.coincidences.out.weight.numel() if self.coincidences else 0

    def compute_outputs(self, x: Tensor, stage: Stage = Stage.TOGETHER) -> ModelOutput:
        """See `TwoStreams`. The score of a stream is what the fusion gives without the other stream."""
        with nullcontext() if stage.trains_backbones else torch.no_grad():
            spikes = self.layers(x)
        maps = split_vector(spikes[0], self._shapes)
        trained = self.heads([part.transpose(0, 1) for part in maps], stage)
        log_probabilities = [*trained.fused.log_probabilities]
        motion_probability = trained.motion.probability
        if self.coincidences is not None:
            log_probabilities.append(self.coincidences(maps[1], trained.motion))
            motion_probability = (motion_probability + log_probabilities[-1].exp()) / 2
        scores = self.linear(self.layout.unpack(x[0]).summaries)
        weights = self.fusion_weights
        streams = [self._smooth(probability) for probability in (trained.static.probability, motion_probability)]
        if not stage.trains_backbones:
            streams = [stream.detach() for stream in streams]

        def find_trusts(weights: Tensor) -> Tensor:
            return torch.stack([weights[:, self.select_heads(f"{name}/region")].sum(1).mean() for name in _STREAMS])

        def fuse(weights: Tensor) -> Tensor:
            trusts = find_trusts(weights)
            linear = self.compute_linear_logits(scores, weights)
            return linear + trusts[0] * streams[0] + trusts[1] * streams[1]

        logits = fuse(weights)
        if self.heads.collaboration.coattention is not None:
            logits = logits + find_trusts(weights).mean() * self._smooth(trained.fused.probability)
        alone = (weights.detach() * self.select_heads(name) for name in _STREAMS)
        static, motion = (fuse(part / part.sum(1, keepdim=True)).softmax(1) for part in alone)
        return ModelOutput(
            trained.static._replace(probability=static),
            trained.motion._replace(probability=motion),
            CollaborationOutput(logits.softmax(1), [*log_probabilities, logits.log_softmax(1)]),
        )

    def compute_linear_logits(self, scores: Tensor, weights: Tensor) -> Tensor:
        """The linear heads' part (B, K) of the logits, from their scores (B, K, E) and fusion weights (K, E)."""
        return LOGITS_PER_SCORE * self.linear.fuse(scores, weights * self._score_factors)

    def _smooth(self, probability: Tensor) -> Tensor:
        return ((1 - _SMOOTHING) * probability + _SMOOTHING / self._classes).log()


@mark_workload_module
class VideoClassifier(WithBackbone[FeatureStreams]):
    """The whole network, from the vector of a `ViewReader` (1, 1, ...) to log-probabilities. It shares `trained`."""

    def __init__(self, backbone: Backbone | None, reader: ViewReader, trained: FeatureStreams) -> None:
        stages = backbone.network() if backbone else None
        super().__init__(stages.layers if stages else None, trained.eval())
        self._reader = reader
        self._backbone = backbone
        self._compute_maps = partial(compute_maps, stages, backbone, last=True) if stages and backbone else None

    def forward(self, x: Tensor) -> Tensor:
        return self.classify(x)[0]

    def classify(self, x: Tensor) -> tuple[Tensor, Tensor | None]:
        """The log-probabilities, and the scores of `LinearHeads.compute_unknown_scores`."""
        trained = self.trained
        features = self._extract_features(x)
        summaries = trained.layout.unpack(features[0]).summaries
        return trained(features), trained.linear.compute_unknown_scores(summaries, trained.fusion_weights)

    def compute_outputs(self, x: Tensor) -> ModelOutput:
        return self.trained.compute_outputs(self._extract_features(x))

    def _extract_features(self, x: Tensor) -> Tensor:
        clips = map(self._reader.unpack, x[0])
        return torch.stack([self.trained.layout.extract(clip, self._compute_static) for clip in clips])[None] / LEVELS

    def _compute_static(self, frames: Tensor) -> StaticFeatures:
        if not (self._compute_maps and self._backbone):
            return StaticFeatures(compute_hog(frames))
        return describe_spikes(self._compute_maps(frames), self._backbone, embeds=self.trained.layout.embeds)
