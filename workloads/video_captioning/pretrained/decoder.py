"""Aggregation and decoder for one reading direction, for few clips and few steps in a round. The host computes it.

It differs from `Branch` in what lets it learn from some hundred clips. The mean of the descriptors goes beside their
VLAD. The clip is an input of the GRU at each word. The attended context multiplies the GRU's state, so that the clip
chooses among the words that fit the sentence so far. With CLIP's embedding, frames and objects are added to that.
"""

from __future__ import annotations

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from workloads.video_captioning.decoder import GEOMETRY_SCALE, Attention, CaptionDecoder, EncodedClips
from workloads.video_captioning.layout import GEOMETRY_COLUMNS, STEP_COLUMNS
from workloads.video_captioning.pretrained.lexicon import Lexicon
from workloads.video_captioning.settings import Settings
from workloads.video_captioning.text.vocabulary import BLANK
from workloads.video_captioning.vlad import Vlad

_WORD_DROPOUT, _OUTPUT_DROPOUT = 0.1, 0.3
_WORD_GAIN = 10.0
"""Factor on the embeddings, so that they learn as fast as the other weights."""
_SIDE_GAIN = 0.1
"""Factor on VLAD and geometry. They have many weights, whose updates would otherwise drown the mean. The
setting `movement_gain` raises only the two columns with an object's step, which show the order of frames."""
_EMBEDDING_GAIN = 8.0
"""Factor on an embedding of length 1."""


def drop_out(x: Tensor, rate: float, noise: torch.Generator) -> Tensor:
    """Dropout with a generator of its own, so that a round can be repeated."""
    return x * ((torch.rand(x.shape, generator=noise) >= rate) / (1 - rate))


@mark_workload_module
class _Aggregation(nn.Module):
    """Turns maps of spikes (T, B, C, H, W) into vectors (T, B, hidden)."""

    def __init__(self, settings: Settings) -> None:
        super().__init__()
        s = settings
        self.by_mean = nn.Linear(s.channels, s.hidden, bias=False)
        self.vlad = Vlad(s.channels, s.descriptors, s.centres, s.assignment) if s.vlad else None
        self.by_vlad = nn.Linear(s.descriptors * s.centres, s.hidden, bias=False) if s.vlad else None

    def forward(self, maps: Tensor) -> Tensor:
        vectors: Tensor = self.by_mean(maps.mean((3, 4)))
        return vectors + _SIDE_GAIN * self.by_vlad(self.vlad(maps)) if self.vlad and self.by_vlad else vectors


@mark_workload_module
class GatedBranch(CaptionDecoder):
    """See the module.

    Args:
        settings: settings of the task.
        lexicon: the words, which all branches share.
        noise: the generator of dropout.
        embedding_size: the length of CLIP's embeddings; 0 without them.
    """

    def __init__(self, settings: Settings, lexicon: Lexicon, noise: torch.Generator, embedding_size: int = 0) -> None:
        super().__init__()
        s, has_objects = settings, settings.order != "frames"
        self._lexicon, self._noise = (lexicon,), noise  # in a tuple, so that it is in `state_dict` only once
        self._attends = s.attend
        self._geometry_scale = _scale_geometry(s.movement_gain)
        self.frame_features = _Aggregation(s)
        self.object_features = _Aggregation(s) if has_objects else None
        self.place_features = nn.Linear(GEOMETRY_COLUMNS, s.hidden, bias=False) if has_objects and s.geometry else None
        if s.attend:
            self.over_frames = Attention(s.hidden, s.hidden, s.attention)
        if s.attend and has_objects:
            self.over_object_frames = Attention(s.hidden, s.hidden, s.attention)
            self.over_objects = Attention(s.hidden, s.hidden, s.attention)
        self.first_state = nn.Linear(s.hidden, s.hidden)
        self.embedding = nn.Embedding(lexicon.rows, s.hidden, padding_idx=BLANK)
        nn.init.normal_(self.embedding.weight, std=1 / _WORD_GAIN)
        self.words = nn.GRU(s.hidden, s.hidden, batch_first=True)
        self.out = nn.Linear(s.hidden, lexicon.rows)
        if embedding_size:
            self.by_embedding = nn.Linear(embedding_size, s.hidden)
            self._frames_gain = s.frames_gain

    def read_embeddings(self, embeddings: Tensor) -> Tensor:
        """`EncodedClips.embedding` for centred embeddings (B, E) of clips or captions."""
        return _normalise(self.by_embedding(_EMBEDDING_GAIN * embeddings))

    def encode(self, frame_maps: Tensor, object_maps: Tensor, geometry: Tensor) -> EncodedClips:
        frames = self.frame_features(frame_maps).transpose(0, 1).unsqueeze(2)
        objects, present = frames[:, :, :0], geometry[..., -1].transpose(0, 1) > 0.5
        if self.object_features:
            objects = self.object_features(object_maps).unflatten(1, geometry.shape[1:3])
            if self.place_features:
                objects = objects + _SIDE_GAIN * self.place_features(
                    geometry * geometry.new_tensor(self._geometry_scale)
                )
            objects = objects.transpose(0, 1)
        frames, objects = _normalise(frames), _normalise(objects)
        frame_keys = self.over_frames.key(frames) if self._attends else frames[..., :0]
        object_keys = self.over_object_frames.key(objects) if self._attends and objects.numel() else objects[..., :0]
        return EncodedClips(frames, objects, present, frame_keys, object_keys)

    def initial_state(self, encoded: EncodedClips) -> Tensor:
        return torch.tanh(self.first_state(self._summarise(encoded)))

    def step(self, encoded: EncodedClips, state: Tensor, words: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        context = self._summarise(encoded)[:, None]
        states, last = self.words(
            self._drop(_WORD_GAIN * self.embedding(words), _WORD_DROPOUT) + context, state.unsqueeze(0)
        )
        if self._attends:
            frames, objects, weights = self.attend(encoded, states)
            context = self._add_embedding(_normalise(frames + objects), encoded)
        else:
            present = encoded.present.any(1, keepdim=True).expand(-1, words.shape[1], -1)
            weights = present / present.sum(2, keepdim=True).clamp_min(1)
        gated = self._drop(states * (1 + context), _OUTPUT_DROPOUT)
        scores = F.linear(gated, self.out.weight, self.out.bias + self._lexicon[0].logits)
        return last[0], scores.log_softmax(2), weights

    def _summarise(self, encoded: EncodedClips) -> Tensor:
        """One vector (B, H) for each clip."""
        means = _normalise(encoded.frames.mean((1, 2)) + encoded.average_objects())
        return self._add_embedding(means[:, None], encoded)[:, 0]

    def _add_embedding(self, contexts: Tensor, encoded: EncodedClips) -> Tensor:
        """Join contexts (B, L, H) with the clips' embeddings, if they have some."""
        return contexts if encoded.embedding is None else encoded.embedding[:, None] + self._frames_gain * contexts

    def _drop(self, x: Tensor, rate: float) -> Tensor:
        return drop_out(x, rate, self._noise) if self.training else x


def _scale_geometry(movement_gain: float) -> list[float]:
    return [scale * (movement_gain if n in STEP_COLUMNS else 1.0) for n, scale in enumerate(GEOMETRY_SCALE)]


def _normalise(x: Tensor) -> Tensor:
    return F.layer_norm(x, x.shape[-1:])
