"""OA-BTG: the decoder of the presets for real videos, on generated descriptors. A score is the share of right words."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor, nn

from benchmarks.paper_parts.central import measure_accuracy, minimise
from workloads.video_captioning.graph import Direction, Link, link_trajectories
from workloads.video_captioning.layout import GEOMETRY_COLUMNS
from workloads.video_captioning.pretrained.decoder import GatedBranch
from workloads.video_captioning.pretrained.features import CELLS
from workloads.video_captioning.pretrained.lexicon import Lexicon
from workloads.video_captioning.pretrained.task import PretrainedCaptioning
from workloads.video_captioning.settings import PRESETS, Settings
from workloads.video_captioning.text.vocabulary import BEGIN, SPECIALS

_FRAMES, _OBJECTS, _CHANNELS, _WORDS = 4, 3, 32, 8
_STEPS, _BATCH, _TEST_CLIPS, _NOISE = 400, 16, 1000, 0.5
_SETTINGS = replace(PRESETS["pretrained"], channels=_CHANNELS, hidden=48, order="forward")


class Clips(NamedTuple):
    """For each branch, the objects' descriptors (T, B, K, C, CELLS, CELLS); and the captions' words (B, L)."""

    objects: list[Tensor]
    words: Tensor


def _train(settings: Settings, draw: Callable[[int], Clips], quick: bool) -> float:
    lexicon, noise = Lexicon(_WORDS, 1), torch.Generator().manual_seed(torch.initial_seed())
    branches = [GatedBranch(settings, lexicon, noise) for _ in settings.directions]
    network = nn.ModuleList(branches)

    def predict(clips: Clips) -> Tensor:
        """Log-probabilities (N, B L, V) of the words by each of the N branches."""
        tokens, scores = F.pad(clips.words + len(SPECIALS), (1, 0), value=BEGIN), []
        for branch, objects in zip(branches, clips.objects, strict=False):
            geometry = F.pad(torch.ones(*objects.shape[:3], 1), (GEOMETRY_COLUMNS - 1, 0))  # all are present
            encoded = branch.encode(objects.mean(2), objects.flatten(1, 2), geometry)
            scores.append(branch.teacher_force(encoded, tokens)[0].flatten(0, 1)[:, len(SPECIALS) :])
        return torch.stack(scores)

    def loss() -> Tensor:
        clips = draw(_BATCH)
        return F.nll_loss(predict(clips).sum(0), clips.words.flatten())

    optimizer = torch.optim.Adam(network.parameters(), settings.lr, eps=PretrainedCaptioning.adam_epsilon, fused=True)
    minimise(loss, optimizer, 2 if quick else _STEPS)
    network.eval()
    with torch.no_grad():
        test = draw(_TEST_CLIPS)
        return measure_accuracy(predict(test).sum(0), test.words.flatten())


def _fill_cells(descriptors: Tensor) -> Tensor:
    """Give descriptors (..., C) their cells, each with noise of its own."""
    cells = descriptors[..., None, None].expand(*descriptors.shape, CELLS, CELLS)
    return cells + _NOISE * torch.randn(cells.shape)


def _draw_different_words(count: int) -> Tensor:
    return torch.rand(count, _WORDS).argsort(1)[:, :_OBJECTS]


def measure_vlad(is_on: bool, quick: bool) -> float:
    """Half of the cells have a word's descriptor, and the others its negative. So all words have the same mean."""
    codes, signs = torch.randn(_WORDS, _CHANNELS), torch.tensor([[1.0, -1.0], [-1.0, 1.0]])

    def draw(count: int) -> Clips:
        words = torch.randint(_WORDS, (count, 1))
        return Clips([signs * _fill_cells(codes[words].expand(_FRAMES, -1, _OBJECTS, -1))], words)

    return _train(replace(_SETTINGS, vlad=is_on), draw, quick)


def measure_attention(is_on: bool, quick: bool) -> float:
    """Each object has a tag, and a name in each frame. A caption lists the names by frame and object."""
    names, frame_tags, object_tags = (torch.randn(count, _CHANNELS) for count in (_WORDS, _FRAMES, _OBJECTS))

    def draw(count: int) -> Clips:
        words = torch.randint(_WORDS, (count, _FRAMES, _OBJECTS))
        descriptors = names[words] + frame_tags[:, None] + object_tags
        return Clips([_fill_cells(descriptors.transpose(0, 1))], words.flatten(1))

    return _train(replace(_SETTINGS, attend=is_on, vlad=False), draw, quick)


def measure_temporal_graph(is_on: bool, quick: bool) -> float:
    """A detector lists three objects in any order. One is marked in the second frame, and all show a name later.

    Without the graph, a trajectory has the regions with the same place in those lists.
    """
    rng = np.random.default_rng(torch.initial_seed())

    def link() -> list[np.ndarray]:
        detected, boxes = _detect_objects(np.linspace(0.2, 0.35, _FRAMES), rng)
        return [_follow_objects(detected, boxes, "forward", _SETTINGS.link) if is_on else detected.T]

    return _train(replace(_SETTINGS, vlad=False), _create_marked_clips(link), quick)


def measure_backward_graph(is_on: bool, quick: bool) -> float:
    """As in `measure_temporal_graph`, but the objects cover each other in the first frame.

    The links compare with a trajectory's first region, as in the paper. Without the backward graph, both branches read
    the forward one.
    """
    rng = np.random.default_rng(torch.initial_seed())
    directions: tuple[Direction, ...] = ("forward", "backward" if is_on else "forward")

    def link() -> list[np.ndarray]:
        detected, boxes = _detect_objects(np.array([0, *np.linspace(0.25, 0.35, _FRAMES - 1)]), rng)
        return [_follow_objects(detected, boxes, direction, "anchor") for direction in directions]

    return _train(replace(_SETTINGS, order="bidirectional", vlad=False), _create_marked_clips(link), quick)


def _create_marked_clips(link: Callable[[], list[np.ndarray]]) -> Callable[[int], Clips]:
    """A caption names the marked object. For each branch, `link` draws the objects (K, T) of a clip's trajectories."""
    names, mark = torch.randn(_WORDS, _CHANNELS), torch.randn(_CHANNELS)
    links = torch.from_numpy(np.array([link() for _ in range(300)]))

    def draw(count: int) -> Clips:
        words, descriptors = _draw_different_words(count), torch.zeros(_FRAMES, count, _OBJECTS, _CHANNELS)
        descriptors[1, :, 0], descriptors[2:] = mark, names[words]
        cells, chosen = _fill_cells(descriptors), links[torch.randint(len(links), (count,))]
        graphs = chosen.permute(1, 3, 0, 2)[..., None, None, None]
        return Clips([cells.take_along_dim(graph, 2) for graph in graphs], words[:, :1])

    return draw


def _detect_objects(distances: np.ndarray, rng: np.random.Generator) -> tuple[np.ndarray, np.ndarray]:
    """The object (T, K) and the box (T, K, 4) of each region. `distances` (T,) are those from the frame's centre."""
    angles = rng.uniform(0, 2 * np.pi) + np.arange(_OBJECTS) * 2 * np.pi / _OBJECTS
    centres = distances[:, None, None] * np.stack([np.cos(angles), np.sin(angles)], 1)
    detected = rng.permuted(np.tile(np.arange(_OBJECTS), (_FRAMES, 1)), axis=1)  # a detector has no order
    boxes = np.take_along_axis(np.concatenate([centres - 0.1, centres + 0.1], 2), detected[..., None], 1)
    return detected, boxes.astype(np.float32)


def _follow_objects(detected: np.ndarray, boxes: np.ndarray, direction: Direction, link: Link) -> np.ndarray:
    """The object (K, T) that each trajectory has in each frame."""
    graph = link_trajectories(boxes, np.ones(detected.shape, bool), direction=direction, link=link)
    return np.take_along_axis(detected.T, graph, 0)
