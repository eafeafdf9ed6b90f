"""Counts the host's work for a clip: aggregation, attention and decoders. The core group's cost does not include it."""

from __future__ import annotations

import torch

from workloads.video_captioning.layout import GEOMETRY_COLUMNS
from workloads.video_captioning.model import Captioner

HOST_MACS = "host-macs"
"""`host-macs/PASS`: multiply-accumulates of the host's matrix products and convolutions for one clip. Counted."""


def count_host_macs(model: Captioner, frames: int) -> dict[str, int]:
    """Multiply-accumulates on the host for one clip, for `inference` and `training`. Counted.

    Element-wise operations are not included. Inference is the prediction of one caption of the greatest length, as in
    greedy search. Training is forward and backward, for all captions of a clip.

    Args:
        model: the network.
        frames: number of frames T of a clip.
    """
    return {
        "inference": _count_macs(model, frames, 1, backward=False),
        "training": _count_macs(model, frames, model.layout.captions, backward=True),
    }


def _count_macs(model: Captioner, frames: int, captions: int, *, backward: bool) -> int:
    layout, backbone = model.layout, model.backbone
    geometry = torch.ones(frames, 1, layout.objects, GEOMETRY_COLUMNS)
    words = torch.zeros(captions, layout.words, dtype=torch.long)

    def maps(count: int, size: int) -> torch.Tensor:
        side = max(1, backbone.spec.map_size(size))  # without objects, crops may have any size
        return torch.zeros(frames, count, backbone.out_channels, side, side, requires_grad=backward)

    from torch.utils.flop_counter import FlopCounterMode  # it loads Triton, which predictions do not need

    with FlopCounterMode(display=False) as counter, torch.set_grad_enabled(backward):
        for branch in (model.branch(n) for n in range(len(model.branches))):
            encoded = branch.encode(maps(1, layout.frame), maps(layout.objects, layout.crop), geometry)
            scores, _ = branch.teacher_force(encoded.repeat(captions), words)
            if backward:
                parameters = [p for p in branch.parameters() if p.requires_grad]
                torch.autograd.grad(scores.sum(), parameters, allow_unused=True)
    return int(counter.get_total_flops()) // 2
