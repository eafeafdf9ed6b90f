"""TCLSTA's heads, on generated maps, features and scores. They have the sizes of the preset `small`."""

from __future__ import annotations

from collections.abc import Callable

import torch
import torch.nn.functional as F
from torch import Tensor

from benchmarks.paper_parts.central import measure_accuracy, minimise
from workloads.tclsta.settings import PRESETS
from workloads.tclsta.two_streams.collaboration import CoAttention, Fusion, group_parameters
from workloads.tclsta.two_streams.heads import StreamHeads, TemporalAttention
from workloads.tclsta.two_streams.stages import StageClock

_SMALL = PRESETS["small"]
_CLASSES, _FEATURES, _TEST_CLIPS = 12, 48, 2000
_STAGE_STEPS = 96
"""Those of one of five workers in the stage of the temporal heads, and in that of the collaboration."""
_ATTENTION_STEPS, _CO_ATTENTION_STEPS = 384, 1500


def _train(head: torch.nn.Module, predict: Callable[[int], tuple[Tensor, Tensor]], steps: int, quick: bool) -> float:
    """`predict` draws so many clips, and returns the head's logits and the labels."""
    if list(head.parameters()):
        optimizer = torch.optim.Adam(group_parameters(head, _SMALL.lr))
        minimise(lambda: F.cross_entropy(*predict(_SMALL.batch_size)), optimizer, 2 if quick else steps)
    head.eval()
    with torch.no_grad():
        return measure_accuracy(*predict(_TEST_CLIPS))


def _draw_noise(count: int) -> Tensor:
    return torch.randn(_SMALL.frames, count, _FEATURES)


def measure_spatial_attention(is_on: bool, quick: bool) -> float:
    """One of 16 cells shows the class, and the others clutter. The score is that of the head on the pooled features."""
    classes, clutter = torch.randn(_CLASSES, _FEATURES).relu(), torch.randn(100, _FEATURES).relu()
    heads = StreamHeads(_FEATURES, _SMALL.hidden, _CLASSES, temporal="mean", weighted=is_on)

    def predict(count: int) -> tuple[Tensor, Tensor]:
        labels, cells = torch.randint(_CLASSES, (count,)), clutter[torch.randint(len(clutter), (count, 16))]
        cells[torch.arange(count), torch.randint(16, (count,))] = 2 * classes[labels]
        output = heads(cells.mT.reshape(1, count, _FEATURES, 4, 4), Tensor.detach)
        return torch.stack([output.connection, output.saliency], 2), labels[:, None].expand(-1, 2)

    optimizer = torch.optim.Adam(heads.parameters(), _SMALL.lr)
    minimise(lambda: F.nll_loss(*predict(_SMALL.batch_size)), optimizer, 2 if quick else _ATTENTION_STEPS)
    with torch.no_grad():
        scores, labels = predict(_TEST_CLIPS)
    return measure_accuracy(scores[..., 0], labels[:, 0])


def measure_temporal_attention(is_on: bool, quick: bool) -> float:
    """The action takes 4 of 24 frames. The others have clutter, which stays for 4 frames too."""
    classes, clutter = torch.randn(_CLASSES, _FEATURES), torch.randn(100, _FEATURES)
    head = TemporalAttention(_FEATURES, _SMALL.hidden, _CLASSES, "attention" if is_on else "mean")

    def predict(count: int) -> tuple[Tensor, Tensor]:
        labels, scenes = torch.randint(_CLASSES, (count,)), clutter[torch.randint(len(clutter), (6, count))]
        scenes[torch.randint(6, (count,)), torch.arange(count)] = classes[labels]
        return head(scenes.repeat_interleave(4, 0) + torch.randn(24, count, _FEATURES))[0], labels

    return _train(head, predict, _ATTENTION_STEPS, quick)


def measure_lstm(is_on: bool, quick: bool) -> float:
    """An action is two poses, and its reverse is another class. Without the LSTM, the attention sees single frames."""
    poses = torch.randn(_CLASSES, _FEATURES)
    head = TemporalAttention(_FEATURES, _SMALL.hidden, _CLASSES, "lstm" if is_on else "attention")

    def predict(count: int) -> tuple[Tensor, Tensor]:
        labels = torch.randint(_CLASSES, (count,))
        shown = torch.stack([labels, labels ^ 1]).repeat_interleave(_SMALL.frames // 2, 0)
        return head(poses[shown] + _draw_noise(count))[0], labels

    return _train(head, predict, _STAGE_STEPS, quick)


def measure_co_attention(is_on: bool, quick: bool) -> float:
    """The motion stream shows one of two keys. Only the static frames with that key show the clip's class.

    Without co-attention, the network is the same, but neither stream guides the other's attention.
    """
    classes, static_keys, motion_keys = torch.randn(3, _CLASSES, _FEATURES)
    clock = StageClock()
    clock.noise.manual_seed(torch.initial_seed())
    head = CoAttention(_FEATURES, _SMALL.hidden, _CLASSES, clock)
    if not is_on:
        head.static_by_motion.guide = head.motion_by_static.guide = None

    def predict(count: int) -> tuple[Tensor, Tensor]:
        shown, key = torch.randint(_CLASSES, (2, count)), torch.randint(2, (1, count))
        keys = torch.rand(_SMALL.frames, count).argsort(0) % 2
        static = classes[shown.gather(0, keys)] + static_keys[keys] + _draw_noise(count) / 2
        return head(static, motion_keys[key] + _draw_noise(count) / 2)[0], shown.gather(0, key)[0]

    return _train(head, predict, _CO_ATTENTION_STEPS, quick)


def measure_fusion(is_on: bool, quick: bool) -> float:
    """The static stream is mostly right. The motion stream is as confident, but guesses."""
    fusion = Fusion(_CLASSES if is_on else 0)

    def predict(count: int) -> tuple[Tensor, Tensor]:
        labels_and_guesses = torch.randint(_CLASSES, (2, count))
        logits = 4 * F.one_hot(labels_and_guesses, _CLASSES) + torch.randn(2, count, _CLASSES)
        return fusion(*logits.softmax(2)).log(), labels_and_guesses[0]

    return _train(fusion, predict, _STAGE_STEPS, quick)
