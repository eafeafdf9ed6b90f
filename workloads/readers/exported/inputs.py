"""How a file becomes one example of an exported graph. The graph's metadata hold such an object as JSON."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, fields, is_dataclass
from pathlib import Path
from typing import Any, TypeAlias

import numpy as np
from numpy.typing import NDArray

from ..clips.changes import ChangeReader
from ..clips.joint import FrameReader, JointReader
from ..clips.pairs import FileDecoder
from ..clips.views import ViewReader
from ..clips.windows import WindowReader
from ..events import Sensor
from ..events.steps import EventSampler, count_in_steps, counts_to_spikes
from ..fit import Fit
from ..host import DataError, parse_json
from ..images import read_image
from ..motion.change import FRAME_FORMAT
from ..timeline import Timeline
from ..videos import Video, VideoWindow


@dataclass(frozen=True, slots=True)
class ImageInput:
    """Decodes an image as training does. The graph scales it to a square of `size`, in the way `fit`."""

    size: int
    fit: Fit

    def read(self, path: Path) -> NDArray[Any]:
        return read_image(path, at_least=self.size)


@dataclass(frozen=True, slots=True)
class EventInput:
    """Reads an event recording as spikes (steps, 2, size, size)."""

    sampler: EventSampler
    steps: int
    size: int

    def read(self, path: Path) -> NDArray[Any]:
        return counts_to_spikes(count_in_steps(self.sampler(path).astype(np.float32), self.steps, self.size))


@dataclass(frozen=True, slots=True)
class VideoInput:
    """Reads the windows of a video with one of training's readers."""

    reader: ChangeReader | JointReader | ViewReader | FileDecoder
    timeline: Timeline = Timeline()  # noqa: RUF009  # it is frozen

    def read(self, path: Path) -> NDArray[Any]:
        """Read a file that is no video. Only the two streams take event recordings; the other readers refuse them."""
        return self.reader(path)

    @contextmanager
    def open(self, path: Path) -> Iterator[Video]:
        """Context manager: the video, open in each format that `read_window` needs."""
        reader = self.reader
        frames = reader.frame_format if isinstance(reader, ViewReader | FileDecoder) else FRAME_FORMAT
        with frames.open(path) as video:
            if isinstance(reader, JointReader):
                video.open_in_format(reader.frames.frame_format)
            yield video

    def read_window(self, window: VideoWindow) -> NDArray[Any]:
        """The example. It is empty if the reader keeps only movement, and nothing moves."""
        reader = self.reader
        if isinstance(reader, JointReader):
            return np.append(*reader.read_window(window))
        if type(reader) is ChangeReader:
            return np.concatenate(list(reader.read_window(window)))
        return reader.read_window(window)


@dataclass(frozen=True, slots=True)
class ArrayInput:
    """Reads one example from a file of `numpy.save`."""

    def read(self, path: Path) -> NDArray[Any]:
        try:
            with path.open("rb") as file:
                return np.lib.format.read_array(file, allow_pickle=False)
        except ValueError as error:
            raise DataError(
                f"{path}: expected one example as a .npy file ({error}); write it with numpy.save"
            ) from None


@dataclass(frozen=True, slots=True)
class TileInput:
    """How an upscaler gets an image.

    Attributes:
        scale: the factor on height and width.
        tile: rows and columns of a tile, without its margin.
        margin: how many pixels far the network sees.
        multiple: the image is padded to a multiple of so many rows and columns.
        denoise: as in `denoising.prepare_input`.
    """

    scale: int
    tile: int
    margin: int
    multiple: int = 1
    denoise: bool | None = None


GraphInput: TypeAlias = ImageInput | EventInput | VideoInput | ArrayInput
_TYPES = {
    kind.__name__: kind
    for kind in (
        *(ImageInput, EventInput, VideoInput, ArrayInput, TileInput, Timeline, EventSampler, Sensor),
        *(ChangeReader, WindowReader, JointReader, FrameReader, ViewReader, FileDecoder),
    )
}


def encode_input(described: GraphInput | TileInput) -> str:
    """The JSON for `decode_input`."""
    return json.dumps(_to_plain(described))


def decode_input(text: str) -> Any:
    """The object that `encode_input` has described."""
    return parse_json(text, object_hook=lambda values: _TYPES[values.pop("type")](**values))


def _to_plain(value: Any) -> Any:
    if isinstance(value, Sensor):
        return {"type": "Sensor", **value._asdict()}
    if not is_dataclass(value):
        return value
    return {"type": type(value).__name__, **{one.name: _to_plain(getattr(value, one.name)) for one in fields(value)}}
