"""Opens every file of a folder in the same way as a run does."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from neurofed.errors import DataError
from neurofed.system.processors import count_cores
from workloads.data.events import Sensor, read_recording
from workloads.data.private.duplicates import THUMBNAIL_SIDE, create_thumbnail
from workloads.data.private.examples import Decode, describe_read_error
from workloads.data.private.listing import KINDS, Example
from workloads.data.private.pair_scenes import show_one_scene
from workloads.data.transforms import SquareReader, read_reduced
from workloads.data.videos import Video, is_video
from workloads.notices import collect_warnings

_BATCH_FILES: Final = 256
"""Files that wait for a thread at one time. Each takes 2 KB while it waits."""
_THUMBNAIL_FRAMES: Final = 3
_COMPARED_SIDE: Final = 128
_ANY_SENSOR: Final = Sensor(1 << 14, 1 << 14)
"""For a workload that does not say how it reads recordings, which may lack the size of the sensor."""


class Inspection(NamedTuple):
    """What came of opening a file.

    Attributes:
        error: why it cannot be read; empty if it can.
        warnings: what its decoder said, for example that the file is cut off.
        thumbnail: as `create_thumbnail` returns it; empty for a recording of events.
        cropped_percent: how much of the frame the workload cuts off.
        has_other_scene: whether it seems to show something else than its partner.
    """

    error: str = ""
    warnings: tuple[str, ...] = ()
    thumbnail: bytes = b""
    cropped_percent: int = 0
    has_other_scene: bool = False


def inspect_files(
    folder: Path, examples: Sequence[Example], read: Decode | None, on_file: Callable[[], object]
) -> list[Inspection]:
    """Open each example.

    Args:
        folder: the folder of the examples.
        examples: as `list_examples` returns them.
        read: the workload's reader, if it names one.
        on_file: called after each file.

    Raises:
        ConfigError: if a library for files of this kind is not installed.
    """
    inspections = []
    pool = ThreadPoolExecutor(count_cores())  # decoders release the GIL
    try:
        for start in range(0, len(examples), _BATCH_FILES):
            for inspection in pool.map(partial(_inspect_example, read, folder), examples[start : start + _BATCH_FILES]):
                inspections.append(inspection)
                on_file()
    finally:
        pool.shutdown(cancel_futures=True)
    return inspections


def _inspect_example(read: Decode | None, folder: Path, example: Example) -> Inspection:
    if example.partner and (error := inspect_file(None, folder / example.partner).error):
        return Inspection(f"its partner {example.partner}: {error}")
    found = inspect_file(read, folder / example.path)
    if found.error or not example.partner:
        return found
    images = (read_reduced(folder / path, _COMPARED_SIDE) for path in (example.partner, example.path))
    return found._replace(has_other_scene=not show_one_scene(*images))


def inspect_file(read: Decode | None, path: Path) -> Inspection:
    """Open one file. Arguments and errors are those of `inspect_files`."""
    with collect_warnings() as warnings:
        try:
            thumbnail, sides = _read_thumbnail(read, path)
        except (DataError, OSError) as error:
            return Inspection(describe_read_error(path, error))
    texts = tuple(dict.fromkeys(text.removeprefix(f"{path}: ") for text in warnings))
    cropped_percent = round(100 * (1 - min(sides) / max(sides))) if getattr(read, "fit", "") == "crop" else 0
    return Inspection("", texts, thumbnail, cropped_percent)


def _read_thumbnail(read: Decode | None, path: Path) -> tuple[bytes, tuple[int, ...]]:
    """The thumbnail, and two sides in the proportion of the frame."""
    # A `SquareReader` fails exactly where `read_reduced` does, so one decoding is enough.
    content, ending = read(path) if read and not isinstance(read, SquareReader) else None, path.suffix.lower()
    if ending in KINDS["images"]:
        if content is None or content.dtype != "uint8" or content.shape[2:] != (3,):
            content = read_reduced(path, 4 * THUMBNAIL_SIDE)
        return create_thumbnail(content), content.shape[:2]
    if is_video(path):
        with Video(path, 4 * THUMBNAIL_SIDE) as video:
            return create_thumbnail(*video.sample_frames(_THUMBNAIL_FRAMES)), video.scaler.upright_size
    if not read:
        read_recording(path, _ANY_SENSOR)
    return b"", (1, 1)
