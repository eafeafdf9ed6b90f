"""A still picture of where and when both streams looked in one clip."""

from __future__ import annotations

import numpy as np
import torch
import torch.nn.functional as F
from PIL import Image, ImageDraw
from torch import Tensor

from workloads.samples import png
from workloads.tclsta.heads import StreamView
from workloads.tclsta.model import TwoStreams

_SIDE, _GAP, _LINE = 128, 4, 18
_ORANGE = (255, 140, 0)


def attention_picture(model: TwoStreams, inputs: Tensor) -> bytes:
    """A PNG file for an input (T, 1, 3, S, S): a row of frames for each stream, with its attention."""
    view, clip = model.view(inputs), inputs[:, 0]
    static = _row("static stream", clip[:, 0], view.static)
    motion = _row("motion stream", clip[:, 1:].abs().sum(1), view.motion)
    return png(np.vstack([np.asarray(static), np.asarray(motion)]))


def _row(title: str, frames: Tensor, stream: StreamView) -> Image.Image:
    where, when = stream.spatial_attention[:, :1], stream.temporal_attention[:, 0]
    # Only attention above the even share is coloured, so a stream that looks everywhere shows no colour.
    above = ((where - where.mean()) / where.amax((2, 3), keepdim=True)).clamp_min(0)
    tint = 0.7 * F.interpolate(above, (_SIDE, _SIDE), mode="bilinear").movedim(1, 3)
    grey = 255 * F.interpolate(frames[:, None].clamp(0, 1), (_SIDE, _SIDE)).movedim(1, 3)
    row = Image.new("RGB", (len(frames) * (_SIDE + _GAP), _SIDE + 3 * _LINE), "white")
    pen = ImageDraw.Draw(row)
    pen.text((2, 3), f"{title}. Orange: where it looked. Bars: when.", "black")
    for t, frame in enumerate((grey * (1 - tint) + tint * torch.tensor(_ORANGE)).byte()):
        left, top = t * (_SIDE + _GAP), _LINE + _SIDE + 2
        row.paste(Image.fromarray(frame.numpy()), (left, _LINE))
        pen.rectangle((left, top, left + float(_SIDE * when[t] / when.max()), top + 10), _ORANGE)
        pen.text((left + 2, top + 13), f"frame {t + 1}: {100 * float(when[t]):.0f} %", "black")
    return row
