"""Plots of the model's results: videos with attention, the confusion matrix, and the fusion weights."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import torch
import torch.nn.functional as F
from numpy.typing import NDArray
from PIL import Image, ImageDraw
from torch import Tensor

from workloads.samples import Sample, describe_prediction, png
from workloads.tclsta.two_streams.heads import StreamOutput
from workloads.tclsta.two_streams.model import ModelOutput, TwoStreams, split_streams

Pixels = NDArray[np.uint8]

_ZOOM = 3
"""Pixels of the image per pixel of a frame."""
_STRIP = 8
"""Height of a strip that shows attention, in pixels."""
_ROW = 12
"""Height of a line of text, in pixels."""
_BAR = 120
"""Length of a whole bar, in pixels."""
_GREY, _FULL = 96, 255
_WHITE, _BLUE = (235, 235, 235), (60, 130, 255)
_SIDE, _GAP, _LINE = 128, 4, 18
_KEY_SIDE = 84
"""Three such squares are within the limit of a sample, even if they cannot be compressed."""
_ORANGE = (255, 140, 0)


def plot_clips(
    inputs: Tensor, outputs: ModelOutput, classes: Sequence[str], targets: NDArray[np.int64]
) -> list[Sample]:
    """Make one video per clip.

    The frame is on the left. It is white where the static stream looks, and yellow elsewhere. The events are on the
    right, ON in green and OFF in red. Below them, two strips show the attention to each frame, first that of the static
    stream, then that of the motion stream. A brighter cell means more attention. The cell of the current frame is
    yellow.

    Args:
        inputs: (T, B, F + 2, S, S).
        outputs: the model's output for them.
        classes: names of the classes.
        targets: (B,) class numbers.
    """
    confidence, predicted = outputs.probability.max(1)
    return [
        Sample(
            describe_prediction(classes[target], classes[int(predicted[n])], float(confidence[n])),
            _draw_video(inputs[:, n], outputs, n),
        )
        for n, target in enumerate(targets)
    ]


def plot_confusion(targets: NDArray[np.int64], predicted: NDArray[np.int64], classes: Sequence[str]) -> Sample:
    """The confusion matrix of some clips: true classes in rows, predicted classes in columns. White means always."""
    counts = np.zeros((len(classes), len(classes)))
    np.add.at(counts, (targets, predicted), 1)
    shares = counts / np.maximum(1, counts.sum(1, keepdims=True))
    cells = np.kron(shares * _FULL, np.ones((_ROW, _ROW))).astype(np.uint8)
    image = np.hstack([_draw_names(classes), np.full((len(cells), 1), _GREY, np.uint8), cells])
    return Sample(f"true class by row, predicted class by column in the same order, {len(targets)} test clips", image)


def plot_fusion(static_weight: NDArray[np.float32], classes: Sequence[str]) -> Sample:
    """The weight of each stream's score, by class. The white part of a bar is the static stream's weight."""
    ends = np.broadcast_to(static_weight, len(classes)).repeat(_ROW)[:, None, None] * _BAR
    bars = np.where(np.arange(_BAR)[None, :, None] < ends, _WHITE, _BLUE).astype(np.uint8)
    bars[_ROW - 1 :: _ROW] = 0
    image = np.hstack([_draw_names(classes)[..., None].repeat(3, 2), bars])
    return Sample("weight of the static stream (white) and the motion stream (blue), by class", image)


def _draw_names(classes: Sequence[str]) -> Pixels:
    """The names of the classes, one below the other. Characters that the font does not have become question marks."""
    from PIL import Image, ImageDraw, ImageFont

    font = ImageFont.load_default_imagefont()
    names = [name.encode("latin-1", "replace").decode("latin-1") for name in classes]
    width = max(int(font.getbbox(name)[2]) for name in names) + 4
    image = Image.new("L", (width, _ROW * len(classes)))
    for row, name in enumerate(names):
        ImageDraw.Draw(image).text((1, row * _ROW), name, _FULL, font)
    return np.asarray(image)


def _draw_video(clip: Tensor, outputs: ModelOutput, n: int) -> Pixels:
    pixels, motion = split_streams(clip)
    frames = np.clip(pixels.mean(1).numpy(), 0, 1)
    shaded = np.repeat(frames[..., None], 3, axis=3)
    # Blue is dimmed where the stream does not look: it is white where it looks and yellow elsewhere.
    shaded[..., 2] *= _scale_attention(outputs.static.spatial_attention[:, n].numpy(), frames.shape[-1])
    events = np.abs(motion.numpy())  # for optical flow, the size of its columns and rows
    motion_image = np.stack((events[:, 1], events[:, 0], np.zeros_like(frames)), axis=3)
    both = np.concatenate((shaded, motion_image), axis=2).repeat(_ZOOM, 1).repeat(_ZOOM, 2)
    strips = [_draw_strip(stream, n, both.shape[2]) for stream in (outputs.static, outputs.motion)]
    video: Pixels = (np.concatenate((both, *strips), axis=1) * _FULL).astype(np.uint8)
    return video


def _scale_attention(attention: NDArray[np.float32], size: int) -> NDArray[np.float32]:
    """Attention (T, H, W) as a fraction of each frame's maximum, scaled to (T, S, S)."""
    index = np.arange(size) * attention.shape[-1] // size
    shares: NDArray[np.float32] = attention / attention.max((1, 2), keepdims=True)
    return shares[:, index][:, :, index]


def _draw_strip(stream: StreamOutput, n: int, width: int) -> NDArray[np.float32]:
    """A stream's attention to frames, as images (T, rows, width, 3)."""
    attention = stream.temporal_attention[:, n].numpy()
    frame = np.arange(width) * len(attention) // width
    strip = np.broadcast_to((attention / attention.max())[frame, None], (len(attention), _STRIP, width, 3)).copy()
    strip[:, 0] = 0
    strip[..., 2] *= frame != np.arange(len(attention))[:, None, None]
    return strip


def plot_attention(model: TwoStreams, inputs: Tensor) -> bytes:
    """A PNG file for an input (T, 1, F + 2, S, S): a row of frames for each stream, with its attention."""
    outputs = model.compute_outputs(inputs)
    frames, motion = split_streams(inputs[:, 0])
    rows = (
        _draw_row("static stream", frames.mean(1), outputs.static),
        _draw_row("motion stream", motion.abs().sum(1), outputs.motion),
    )
    return png(np.vstack([np.asarray(row) for row in rows]))


def draw_views(whole: Tensor, region: Tensor, static: slice, motion: slice, outputs: ModelOutput) -> Pixels:
    """A clip's grey frames (T, S, S), and below them those of the region that each stream sees, with its attention."""
    side = _SIDE + _GAP
    rows = [Image.new("RGB", (len(whole) * side, side), "white")]
    for t, frame in enumerate(F.interpolate(255 * whole[:, None], (_SIDE, _SIDE), mode="area")[:, 0].byte()):
        rows[0].paste(Image.fromarray(frame.numpy()), (t * side, 0))
    rows.append(_draw_row("static stream, on the moving region", region, outputs.static, static))
    rows.append(_draw_row("motion stream, on the moving region", region, outputs.motion, motion))
    return np.vstack([np.asarray(row) for row in rows])


def draw_key_frames(whole: Tensor, region: Tensor, static: slice, motion: slice, outputs: ModelOutput) -> Pixels:
    """A small `draw_views`: a frame, then for each stream the region to which it attends most, with its attention."""
    frame = F.interpolate(255 * whole[len(whole) // 2][None, None], (_KEY_SIDE, _KEY_SIDE), mode="area")[0, 0]
    regions = [
        _tint_frames(frames, stream, _KEY_SIDE)[int(stream.temporal_attention[:, 0].argmax())]
        for frames, stream in ((region[static], outputs.static), (region[motion], outputs.motion))
    ]
    return torch.cat([frame.byte()[..., None].expand(-1, -1, 3), *regions], 1).numpy()


def _tint_frames(frames: Tensor, stream: StreamOutput, side: int) -> Tensor:
    """Grey frames (T, S, S) as RGB bytes (T, side, side, 3), orange where the stream looks."""
    spatial = stream.spatial_attention[:, :1]
    # Only attention above the even share is coloured, so a stream that looks everywhere shows no colour.
    above = ((spatial - spatial.mean()) / spatial.amax((2, 3), keepdim=True)).clamp_min(0)
    tint = 0.7 * F.interpolate(above, (side, side), mode="bilinear").movedim(1, 3)
    grey = 255 * F.interpolate(frames[:, None].clamp(0, 1), (side, side)).movedim(1, 3)
    return (grey * (1 - tint) + tint * torch.tensor(_ORANGE)).byte()


def _draw_row(title: str, frames: Tensor, stream: StreamOutput, seen: slice = slice(None)) -> Image.Image:
    """The columns of the frames that the stream has not `seen` stay empty."""
    columns = len(frames)
    temporal = stream.temporal_attention[:, 0]
    row = Image.new("RGB", (columns * (_SIDE + _GAP), _SIDE + 3 * _LINE), "white")
    pen = ImageDraw.Draw(row)
    pen.text((2, 3), f"{title}. Orange: where it looked. Bars: when.", "black")
    for t, frame in enumerate(_tint_frames(frames[seen], stream, _SIDE)):
        column = range(columns)[seen][t]
        left = column * (_SIDE + _GAP)
        top = _LINE + _SIDE + 2
        row.paste(Image.fromarray(frame.numpy()), (left, _LINE))
        pen.rectangle((left, top, left + float(_SIDE * temporal[t] / temporal.max()), top + 10), _ORANGE)
        pen.text((left + 2, top + 13), f"frame {column + 1}: {100 * float(temporal[t]):.0f} %", "black")
    return row
