"""The network: one spiking backbone on the core group for frames and crops, and the branches on the host.

A branch reads the clip in one direction. Its crops are ordered by trajectory, so the membranes of the backbone follow
one object: forwards in the forward graph, backwards in the backward graph.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import cast

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.engines.storage import widen
from neuro_engine.models import Backbone, BuildOptions, build_backbone, find_backbone, prepare_input
from neuro_engine.network import SpikingNetwork
from workloads.backbones import blame_setting, choose_width
from workloads.video_captioning.decoder import Branch, CaptionDecoder, EncodedClips
from workloads.video_captioning.layout import CaptionInputs, Layout
from workloads.video_captioning.settings import Settings
from workloads.video_captioning.text.vocabulary import BLANK


@mark_workload_module
class CaptionNetwork(SpikingNetwork, ABC):
    """Writes captions for clips, with `layers` on the core group and a decoder for each reading direction.

    Attributes:
        weights: weight of each branch when all write a caption together. An evaluation sets them.
    """

    branches: nn.ModuleList

    def __init__(self, layers: Mapping[str, nn.Module], branches: Sequence[CaptionDecoder]) -> None:
        super().__init__(layers)
        self.branches = nn.ModuleList(branches)
        self.weights = (1.0 / len(branches),) * len(branches)

    @abstractmethod
    def encode_inputs(self, x: Tensor) -> list[EncodedClips]:
        """Encode the clips of an input (T, B, P) with each branch."""

    @abstractmethod
    def read_captions(self, x: Tensor) -> Tensor:
        """The captions (B, R, L) of an input."""

    def forward(self, x: Tensor) -> Tensor:
        """Log-probabilities (B, N, R, l - 1, V) of R captions by N branches, from an input (T, B, P).

        The longest caption has l numbers. Positions after it, which are blank in all captions, are not computed.
        """
        return self.teacher_force(self.encode_inputs(x), self.read_captions(x))

    def teacher_force(self, encoded: Sequence[EncodedClips], captions: Tensor) -> Tensor:
        """Log-probabilities as from `forward`, from the encoded clips and captions (B, R, L)."""
        return self._score_captions([part.repeat(captions.shape[1]) for part in encoded], captions)

    def _score_captions(self, encoded: Sequence[EncodedClips], captions: Tensor) -> Tensor:
        """`teacher_force` with B R encoded clips: one for each caption."""
        clips, tokens = len(captions), captions.flatten(0, 1)
        longest = int((tokens != BLANK).any(0).sum())
        tokens = tokens[:, : max(2, longest)]
        by_branch = [
            self.branch(n).teacher_force(part, tokens)[0].unflatten(0, (clips, -1)) for n, part in enumerate(encoded)
        ]
        return torch.stack(by_branch, 1)

    def branch(self, index: int) -> CaptionDecoder:
        """One of the branches."""
        return cast(CaptionDecoder, self.branches[index])


@mark_workload_module
class Captioner(CaptionNetwork):
    """A `CaptionNetwork` whose backbone trains. Its input has the `layout`."""

    def __init__(self, layout: Layout, backbone: Backbone, branches: list[Branch]) -> None:
        super().__init__({"backbone": backbone}, branches)
        self.layout = layout

    @property
    def backbone(self) -> Backbone:
        """The part that runs on the core group."""
        return cast(Backbone, self.layers["backbone"])

    def encode_inputs(self, x: Tensor) -> list[EncodedClips]:
        return self.encode(self.layout.unpack(x))

    def read_captions(self, x: Tensor) -> Tensor:
        return self.layout.unpack_captions(x)

    def encode(self, inputs: CaptionInputs) -> list[EncodedClips]:
        """Encode a batch with each branch."""
        frames = self._extract_maps(inputs.frames)
        # Without objects there are no crops, and the core group has nothing to compute for them.
        objects = self._extract_maps(inputs.crops) if self.layout.objects else frames
        return [self.branch(n).encode(frames[n], objects[n], inputs.geometry[n]) for n in range(len(self.branches))]

    def _extract_maps(self, images: Tensor) -> tuple[Tensor, ...]:
        """The backbone's feature maps, for each branch."""
        return widen(self.layers(prepare_input(images, self.backbone.spec.input))).chunk(len(self.branches), 1)


def build(settings: Settings, vocabulary: int) -> Captioner:
    """Build the network.

    Args:
        settings: settings of the task.
        vocabulary: number of words, with the special ones.
    """
    s = settings
    layout, leak = s.layout, s.leak if s.carry_state else 0.0
    options = BuildOptions(width=choose_width(s.model, s.channels, s.width), norm=s.norm, leak=leak)
    smallest, size = ("crop", s.crop) if layout.objects and s.crop < s.seen else ("seen", s.seen)
    with blame_setting(smallest if find_backbone(s.model).layers else "model"):
        backbone = build_backbone(s.model, in_channels=layout.channels, size=size, options=options)
    # The branches are built last, so that the backbone has the same initial weights for all reading orders.
    branches = [
        Branch(
            channels=backbone.out_channels,
            descriptors=s.descriptors,
            centres=s.centres,
            assignment=s.assignment,
            hidden=s.hidden,
            attention=s.attention,
            embedding=s.embedding,
            vocabulary=vocabulary,
            use_geometry=s.geometry,
        )
        for _ in s.directions
    ]
    return Captioner(layout, backbone, branches)
