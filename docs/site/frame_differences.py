"""The picture of docs/video.md: what the motion stream sees of a generated clip.

    python docs/site/frame_differences.py

The script draws the clip, and NeuroFed's own readers compute the other two rows. It needs the extra `video`.
"""

from __future__ import annotations

import math
import tempfile
from collections.abc import Sequence
from pathlib import Path

import av
import numpy as np
import torch
from PIL import Image, ImageDraw, ImageFont

from workloads.readers.clips.changes import ChangeReader
from workloads.readers.motion.change import ChangeMeter
from workloads.readers.videos import Bytes
from workloads.tclsta.fine_tuned.images import compose_images
from workloads.tclsta.settings import COLOURS, PRESETS

PICTURE = Path(__file__).parents[1] / "pictures" / "frame-differences.webp"
FRAME_SIZE = 176, 132
FRAME_COUNT = 18
FRAMES_PER_S = 15
SHOWN_FRAMES = [2, 6, 11, 15]
SUPERSAMPLING = 4
GAP_PIXELS = 10
TITLE_PIXELS = 30


def draw_frame(progress: float) -> Bytes:
    """A person in front of a patterned wall, whose arm has risen by this share of its way."""
    wall = np.random.default_rng(0).integers(40, 120, (9, 12), np.uint8)
    frame = Image.fromarray(wall).resize((SUPERSAMPLING * FRAME_SIZE[0], SUPERSAMPLING * FRAME_SIZE[1]))
    draw = ImageDraw.Draw(frame)
    angle = math.radians(135 * progress - 65)
    hand = 88 + 42 * math.cos(angle), 52 - 42 * math.sin(angle)
    limbs = [((80, 46), (80, 90), 20), ((75, 88), (70, 128), 9), ((85, 88), (90, 128), 9), ((72, 50), (60, 88), 7)]
    for start, end, width in [*limbs, ((88, 52), hand, 7)]:
        draw.line([SUPERSAMPLING * value for value in (*start, *end)], 225, SUPERSAMPLING * width)
    for (x, y), radius in (((80, 33), 10), (hand, 6)):
        draw.circle((SUPERSAMPLING * x, SUPERSAMPLING * y), SUPERSAMPLING * radius, 225)
    return np.asarray(frame.reduce(SUPERSAMPLING))


def write_clip(path: Path, frames: Bytes) -> None:
    """Write grey frames without loss."""
    with av.open(str(path), "w") as container:
        stream = container.add_stream("ffv1", FRAMES_PER_S)
        stream.width, stream.height = FRAME_SIZE
        stream.pix_fmt = "gray"
        for frame in frames:
            container.mux(stream.encode(av.VideoFrame.from_ndarray(frame, "gray")))
        container.mux(stream.encode())


def compute_inputs(frames: Bytes) -> Bytes:
    """The images (N, S, S, 3) that the motion stream gets, scaled to bytes."""
    settings = PRESETS["fine-tuned"]
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "clip.mkv"
        write_clip(path, frames)
        views = ChangeReader.from_settings(settings)(path)
    intervals = compose_images(torch.from_numpy(views[:1]), settings.size)[0]
    images = intervals.unflatten(0, (-1, COLOURS)).movedim(1, 3)
    return (255 * (images - images.min()) / (images.max() - images.min())).byte().numpy()


def arrange_rows(rows: Sequence[tuple[str, Bytes]]) -> Image.Image:
    """Each row's title, and below it the row's images at the height of a frame."""
    width, height = FRAME_SIZE
    column_pixels, row_pixels = width + GAP_PIXELS, TITLE_PIXELS + height + GAP_PIXELS
    picture = Image.new("RGB", (GAP_PIXELS + len(SHOWN_FRAMES) * column_pixels, len(rows) * row_pixels), "white")
    draw = ImageDraw.Draw(picture)
    for row, (title, images) in enumerate(rows):
        draw.text((GAP_PIXELS, row * row_pixels + 6), title, "black", ImageFont.load_default(16))
        for column, pixels in enumerate(images):
            shown_width = height * pixels.shape[1] // pixels.shape[0]
            image = Image.fromarray(pixels).resize((shown_width, height), Image.Resampling.NEAREST)
            left = GAP_PIXELS + column * column_pixels + (width - shown_width) // 2
            picture.paste(image, (left, row * row_pixels + TITLE_PIXELS))
    return picture


def main() -> None:
    """Write the picture."""
    frames = np.stack([draw_frame(progress) for progress in np.linspace(0, 1, FRAME_COUNT)])
    differences = ChangeMeter().measure_clip(frames, [number / FRAMES_PER_S for number in range(FRAME_COUNT)])
    brightened = (differences * (255 / differences.max())).astype(np.uint8)
    rows = [
        ("Four frames of a clip", frames[SHOWN_FRAMES]),
        ("Their frame differences", brightened[SHOWN_FRAMES]),
        ("The four input images: red, green and blue are three consecutive intervals", compute_inputs(frames)),
    ]
    arrange_rows(rows).save(PICTURE, quality=90)


if __name__ == "__main__":
    main()
