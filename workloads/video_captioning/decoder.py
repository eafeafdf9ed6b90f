"""Hierarchical attention and the decoder that writes captions. The host computes both in fp32.

A GRU runs over the words. Its first state comes from the clip. At each word, the state attends to the clip: first over
the frames, for the frame stream and for each object separately, and then over the objects. The state and both contexts
together predict the next word. Attention comes after the GRU (Luong et al. 2015), so that training can compute all
words at once.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import NamedTuple

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from workloads.video_captioning.layout import GEOMETRY_COLUMNS
from workloads.video_captioning.text.vocabulary import BLANK
from workloads.video_captioning.vlad import Assignment, Vlad
from workloads.weighted import weighted_sum

GEOMETRY_SCALE = (1.0, 1.0, 2.0, 2.0, 10.0, 10.0, 10.0, 1.0)
"""Scales of the columns of `regions.describe_geometry`. Steps between frames are small, so theirs is 10."""


class EncodedClips(NamedTuple):
    """What a branch computes from B clips, for the decoder."""

    frames: Tensor
    """(B, T, 1, H)."""
    objects: Tensor
    """(B, T, K, H)."""
    present: Tensor
    """(B, T, K) bool."""
    frame_keys: Tensor
    """(B, T, 1, A)."""
    object_keys: Tensor
    """(B, T, K, A)."""
    word_prior: Tensor | None = None
    """(B, V): what the search adds to the log-probability of each word."""
    embedding: Tensor | None = None
    """(B, H): what the branch reads from CLIP's embedding of the clip."""

    def repeat(self, times: int) -> EncodedClips:
        """Repeat every clip `times` times in a row."""
        return self._replace(
            **{name: part.repeat_interleave(times, 0) for name, part in self._asdict().items() if part is not None}
        )

    def average_objects(self) -> Tensor:
        """The mean (B, H) of the regions that are present."""
        mask = self.present.unsqueeze(3).float()
        return (self.objects * mask).sum((1, 2)) / mask.sum((1, 2)).clamp_min(1)


@mark_workload_module
class Attention(nn.Module):
    """Additive attention: softmax(w . tanh(key + U h)) over an axis.

    Args:
        width: width of the vectors that it attends to.
        state: width of the decoder's state h.
        hidden: width of the attention.
    """

    def __init__(self, width: int, state: int, hidden: int) -> None:
        super().__init__()
        self.key = nn.Linear(width, hidden)
        self.query = nn.Linear(state, hidden, bias=False)
        self.score = nn.Linear(hidden, 1, bias=False)

    def forward(self, keys: Tensor, states: Tensor, present: Tensor | None) -> Tensor:
        """Weights (B, L, S, ...) from keys (B, L or 1, S, ..., A) and L states (B, L, H).

        The weights sum to 1 over S. Absent regions have weight 0.
        """
        query = self.query(states).view(*states.shape[:2], *[1] * (keys.dim() - 3), -1)
        scores = self.score(torch.tanh(keys + query)).squeeze(-1)
        if present is None:
            return scores.softmax(2)  # type: ignore[no-any-return]
        lowest = torch.finfo(scores.dtype).min
        weights: Tensor = scores.masked_fill(~present, lowest).softmax(2) * present
        return weights


@mark_workload_module
class CaptionDecoder(nn.Module, ABC):
    """Encodes clips in one reading direction, and predicts their captions word by word."""

    over_frames: Attention
    over_object_frames: Attention
    over_objects: Attention

    @abstractmethod
    def encode(self, frame_maps: Tensor, object_maps: Tensor, geometry: Tensor) -> EncodedClips:
        """Turn maps (T, B, C, H, W) and (T, B K, C, H, W) and geometry (T, B, K, 8) into the input of the decoder."""

    @abstractmethod
    def initial_state(self, encoded: EncodedClips) -> Tensor:
        """The state (B, H) before the first word."""

    @abstractmethod
    def step(self, encoded: EncodedClips, state: Tensor, words: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        """Read words and predict the word after each of them.

        Args:
            encoded: B clips.
            state: the state (B, H) before the first word.
            words: numbers of words (B, L).

        Returns:
            The state after the last word, log-probabilities (B, L, V) and the attention to objects (B, L, K).
        """

    def attend(self, encoded: EncodedClips, states: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        """For states (B, L, H): the contexts (B, L, H) of frames and objects, and the weights (B, L, K) of objects."""
        over_frames = self.over_frames(encoded.frame_keys.unsqueeze(1), states, None)
        frames = torch.einsum("bltk,btkh->blh", over_frames, encoded.frames)
        objects, weights = torch.zeros_like(frames), states.new_zeros(*states.shape[:2], 0)
        if encoded.objects.shape[2]:
            over_time = self.over_object_frames(encoded.object_keys.unsqueeze(1), states, encoded.present.unsqueeze(1))
            by_object = torch.einsum("bltk,btkh->blkh", over_time, encoded.objects)
            weights = self.over_objects(self.over_objects.key(by_object), states, encoded.present.any(1).unsqueeze(1))
            objects = weighted_sum(weights.flatten(0, 1), by_object.flatten(0, 1)).view_as(frames)
        return frames, objects, weights

    def teacher_force(self, encoded: EncodedClips, words: Tensor) -> tuple[Tensor, Tensor]:
        """Predict each word of known captions from the words before it (teacher forcing).

        Args:
            encoded: B clips.
            words: captions (B, L).

        Returns:
            Log-probabilities (B, L - 1, V) of the word after each one, and the attention to objects (B, L - 1, K).
        """
        _, scores, weights = self.step(encoded, self.initial_state(encoded), words[:, :-1])
        return scores, weights


@mark_workload_module
class Branch(CaptionDecoder):
    """Aggregation and decoder for one reading direction.

    Args:
        channels: channels C of the backbone's maps.
        descriptors: width of a VLAD descriptor.
        centres: number of centres of a VLAD.
        assignment: see `Vlad`.
        hidden: width H of features and state.
        attention: width A of the attention.
        embedding: width of a word's vector.
        vocabulary: number of words V, with the special ones.
        use_geometry: whether the features of an object include its position and size.
    """

    def __init__(
        self,
        *,
        channels: int,
        descriptors: int,
        centres: int,
        assignment: Assignment,
        hidden: int,
        attention: int,
        embedding: int,
        vocabulary: int,
        use_geometry: bool,
    ) -> None:
        super().__init__()
        self.frame_vlad = Vlad(channels, descriptors, centres, assignment)
        self.object_vlad = Vlad(channels, descriptors, centres, assignment)
        width = self.frame_vlad.width
        self.frame_features = nn.Linear(width, hidden)
        self.object_features = nn.Linear(width, hidden)
        # Eight numbers would have no effect among the many of a VLAD, so the geometry has a layer of its own.
        self.place_features = nn.Linear(GEOMETRY_COLUMNS, hidden, bias=False) if use_geometry else None
        self.over_frames = Attention(hidden, hidden, attention)
        self.over_object_frames = Attention(hidden, hidden, attention)
        self.over_objects = Attention(hidden, hidden, attention)
        self.first_by_frames = nn.Linear(hidden, hidden)
        self.first_by_objects = nn.Linear(hidden, hidden, bias=False)
        self.embedding = nn.Embedding(vocabulary, embedding, padding_idx=BLANK)
        self.words = nn.GRU(embedding, hidden, batch_first=True)
        self.out = nn.Linear(3 * hidden, vocabulary)

    def encode(self, frame_maps: Tensor, object_maps: Tensor, geometry: Tensor) -> EncodedClips:
        steps, size, count = geometry.shape[:3]
        frames = torch.tanh(self.frame_features(self.frame_vlad(frame_maps))).transpose(0, 1).unsqueeze(2)
        present = geometry[..., -1].transpose(0, 1) > 0.5
        if count:
            appearance = self.object_features(self.object_vlad(object_maps)).view(steps, size, count, -1)
            if self.place_features is not None:
                appearance = appearance + self.place_features(geometry * geometry.new_tensor(GEOMETRY_SCALE))
            objects = torch.tanh(appearance).transpose(0, 1)
        else:
            objects = frames.new_zeros(size, steps, 0, frames.shape[3])
        keys = self.over_frames.key(frames), self.over_object_frames.key(objects)
        return EncodedClips(frames, objects, present, *keys)

    def initial_state(self, encoded: EncodedClips) -> Tensor:
        objects = encoded.average_objects()
        return torch.tanh(self.first_by_frames(encoded.frames.mean((1, 2))) + self.first_by_objects(objects))

    def step(self, encoded: EncodedClips, state: Tensor, words: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        states, last = self.words(self.embedding(words), state.unsqueeze(0))
        frames, objects, weights = self.attend(encoded, states)
        scores = self.out(torch.cat((states, frames, objects), 2))
        return last[0], scores.log_softmax(2), weights
