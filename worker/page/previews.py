"""Small images of waiting frames and of examples, which any browser shows."""

from __future__ import annotations

import io
from pathlib import Path
from typing import Final

from PIL import Image

from workloads.readers import videos
from workloads.readers.images import read_image

_SIDE: Final = 400
_LARGE_SIDE: Final = 1280
_CLIP_SIDE, _CLIP_FRAMES, _CLIP_FRAME_MS = 240, 12, 200


def make_preview(path: Path, *, is_large: bool = False) -> tuple[bytes, str]:
    """The content and the media type of an image's preview. That of a clip is animated.

    Raises:
        DataError: if the file cannot be read.
    """
    content = io.BytesIO()
    if path.suffix.lower() in videos.ENDINGS:
        frames = videos.read_frames(path, _CLIP_FRAMES, _CLIP_SIDE, colour=True, fit="pad")
        first, *others = map(Image.fromarray, frames)
        first.save(content, "WEBP", save_all=True, append_images=others, duration=_CLIP_FRAME_MS)
        return content.getvalue(), "image/webp"
    side = _LARGE_SIDE if is_large else _SIDE
    image = Image.fromarray(read_image(path, at_least=side))
    image.thumbnail((side, side))
    image.save(content, "JPEG", quality=85)
    return content.getvalue(), "image/jpeg"
