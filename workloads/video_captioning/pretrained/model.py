"""The network on a pretrained backbone, in three parts.

frozen, on the chip     frames -> maps; the host pools them to `ClipInputs`, which are cached
trained, on the chip    descriptors -> spikes: the paper's 1x1 convolution, for frames and regions alike
trained, on the host    a `GatedBranch` for each reading direction
"""

from __future__ import annotations

import math
from functools import partial
from typing import cast

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.engines.storage import widen
from neuro_engine.layers import SpikingLinear
from neuro_engine.spike_units import rounding_neuron
from neuro_engine.surrogate import rectangle
from workloads.pretrained.backbone import compute_maps
from workloads.pretrained.family import Backbone
from workloads.pretrained.network import WithBackbone
from workloads.pretrained.statistics import FeatureStatistics
from workloads.readers.videos import Bytes
from workloads.video_captioning.decoder import EncodedClips
from workloads.video_captioning.graph import Floats
from workloads.video_captioning.model import CaptionNetwork
from workloads.video_captioning.pretrained.decoder import GatedBranch, drop_out
from workloads.video_captioning.pretrained.features import CELLS, READINGS, ClipInputs, count_features, split_features
from workloads.video_captioning.pretrained.lexicon import Lexicon
from workloads.video_captioning.settings import Settings

_RESTING_SPIKES, _SPIKES_PER_UNIT = 7, 2.0
"""The trained neurons round their current, as those of the backbone do. They fire so many spikes for average features,
and at most twice as many. The host subtracts them, because what all clips have in common would drown the rest."""
_CHANNEL_DROPOUT = 0.2


@mark_workload_module
class FeatureCaptioner(CaptionNetwork):
    """The trained part. Its input (T, B, P) is the features of clips, and then their captions as in `Layout`.

    Args:
        settings: settings of the task.
        channels: channels C of the backbone's last maps.
        words: largest number of words.
        embedding_size: the length E of CLIP's embeddings, for `EmbeddingCaptioner`.

    Attributes:
        settings: settings of the task.
        statistics: standardises features, and detects clips that are unlike those of the training.
        lexicon: the words.
        noise: the generator of dropout.
    """

    def __init__(self, settings: Settings, channels: int, words: int, embedding_size: int = 0) -> None:
        s, lexicon, noise = settings, Lexicon(words, embedding_size or channels), torch.Generator()
        neuron = rounding_neuron(2 * _RESTING_SPIKES)
        layer = SpikingLinear(
            channels, s.channels, norm="none", neuron=neuron, surrogate=rectangle(), analog_input=True
        )
        nn.init.normal_(layer.weight, std=0.5 / math.sqrt(channels))
        nn.init.constant_(cast(Tensor, layer.bias), _RESTING_SPIKES)
        super().__init__({"descriptors": layer}, [GatedBranch(s, lexicon, noise, embedding_size) for _ in s.directions])
        self.statistics = FeatureStatistics(channels, 1, math.sqrt(s.spikes))
        self.lexicon, self.noise, self.settings, self.embedding_size = lexicon, noise, s, embedding_size

    @property
    def feature_count(self) -> int:
        """The number of features of a frame."""
        return count_features(self.statistics.features, self.settings.objects, self.embedding_size)

    def split_inputs(self, x: Tensor) -> ClipInputs:
        """The features in an input. It need not have captions."""
        features = x[..., : self.feature_count]
        return split_features(features, self.statistics.features, self.settings.objects, self.embedding_size)

    def read_captions(self, x: Tensor) -> Tensor:
        shape = self.settings.captions, self.settings.max_words
        return x[0, :, -math.prod(shape) :].reshape(-1, *shape).round().long()

    def describe_clips(self, inputs: ClipInputs) -> Tensor:
        """The input (B, F) of the word prior."""
        standardised: Tensor = self.statistics(inputs.means.mean(0))
        return standardised

    def encode_inputs(self, x: Tensor) -> list[EncodedClips]:
        s = self.settings
        if self.training:
            stride = len(x) // s.trained_frames
            x = x[int(torch.randint(stride, (), generator=self.noise)) :: stride][: s.trained_frames]
        inputs = self.split_inputs(x)
        objects = 0 if s.order == "frames" else s.objects
        spikes = self._fire(inputs.descriptors[:, :, : 1 + objects])
        prior = None
        if not self.training:
            prior = s.word_prior * self.lexicon.predict_words(self.describe_clips(inputs))
        encoded = []
        for n, reading in enumerate(s.directions):
            graph = READINGS.index(reading)
            links = inputs.links[:, :, graph, :objects].long()
            regions = spikes[:, :, 1:].take_along_dim(links[..., None, None, None], 2)
            parts = [spikes[:, :, 0], regions.flatten(1, 2), inputs.geometry[:, :, graph, :objects]]
            ordered = [part.flip(0) for part in parts] if reading == "backward" else parts
            encoded.append(self.branch(n).encode(*ordered)._replace(word_prior=prior))
        return encoded

    def _fire(self, descriptors: Tensor) -> Tensor:
        """Spikes (T, B, N, D, CELLS, CELLS) for descriptors (T, B, N, CELLS, CELLS, C), each in one time step."""
        size, channels = descriptors.shape[1], descriptors.shape[-1]
        gain = (1 / self.statistics.scale).expand(size, 1, 1, 1, channels)
        if self.training:
            gain = drop_out(gain, _CHANNEL_DROPOUT, self.noise)
        currents = (descriptors - self.statistics.mean).mul_(gain)
        spikes = (widen(self.layers(currents.view(1, -1, channels))) - _RESTING_SPIKES) / _SPIKES_PER_UNIT
        return spikes.view(*descriptors.shape[:3], CELLS, CELLS, -1).movedim(5, 3)


@mark_workload_module
class PretrainedCaptioner(WithBackbone[FeatureCaptioner]):
    """The whole network. `describe_frames` runs it, because the host finds the regions between its parts."""

    def __init__(self, backbone: Backbone, trained: FeatureCaptioner) -> None:
        stages = backbone.network()
        super().__init__(stages.layers, trained)
        self._compute_maps = partial(compute_maps, stages, backbone, last=True)
        self._last_stage = backbone.info.stages
        self.embed = backbone.embed if trained.embedding_size else None

    def compute_last_maps(self, frames: Bytes) -> Floats:
        """The backbone's last maps (T, C, H, W) for frames (T, S, S, 3)."""
        return cast(Floats, self._compute_maps(torch.tensor(frames).movedim(3, 1) / 255)[self._last_stage].numpy())
