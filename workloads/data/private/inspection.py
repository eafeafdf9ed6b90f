"""Opens every file of a folder as a run does. What it has read whole stays in the cache for that run."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from neurofed.errors import DataError
from neurofed.system.processors import count_cores
from workloads.data.private.cached_reading import decode_file
from workloads.data.private.disk_cache import DiskCache
from workloads.data.private.duplicates import THUMBNAIL_SIDE, create_thumbnail
from workloads.data.private.examples import Array, Decode, describe_read_error
from workloads.data.private.folder_files import KINDS
from workloads.data.private.held_out import Example
from workloads.data.private.pair_scenes import show_one_scene
from workloads.notices import collect_warnings
from workloads.readers.events import Sensor, read_recording
from workloads.readers.squares import SquareReader, read_reduced
from workloads.readers.video_decoder import share_decoders
from workloads.readers.videos import Video, is_video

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
    inspect = partial(_inspect_example, DiskCache.from_environment(), read, folder)
    pool = ThreadPoolExecutor(count_cores())  # decoders release the GIL
    try:
        for start in range(0, len(examples), _BATCH_FILES):
            for inspection in pool.map(inspect, examples[start : start + _BATCH_FILES]):
                inspections.append(inspection)
                on_file()
    finally:
        pool.shutdown(cancel_futures=True)
    return inspections


def _inspect_example(cache: DiskCache, read: Decode | None, folder: Path, example: Example) -> Inspection:
    if example.partner and (error := inspect_file(None, folder / example.partner, cache).error):
        return Inspection(f"its partner {example.partner}: {error}")
    found = inspect_file(read, folder / example.path, cache)
    if found.error or not example.partner:
        return found
    images = (read_reduced(folder / path, _COMPARED_SIDE) for path in (example.partner, example.path))
    return found._replace(has_other_scene=not show_one_scene(*images))


def inspect_file(read: Decode | None, path: Path, cache: DiskCache | None = None) -> Inspection:
    """Open one file. Arguments and errors are those of `inspect_files`."""
    cache = cache or DiskCache.from_environment()
    # A `SquareReader` fails exactly where `read_reduced` does, so one decoding is enough.
    decode = None if isinstance(read, SquareReader) else read
    key = getattr(decode, "cache_key", "")
    entry = cache.locate(path, key)._replace(is_spare=True) if key else None
    with collect_warnings() as warnings:
        try:
            content, thumbnail, sides = _read_with_thumbnail(cache, decode, path)
        except (DataError, OSError) as error:
            return Inspection(describe_read_error(path, error))
    if entry and content is not None and not warnings:  # a run decodes a damaged file itself, and so names it too
        cache.store(entry, content)
    texts = tuple(dict.fromkeys(text.removeprefix(f"{path}: ") for text in warnings))
    cropped_percent = round(100 * (1 - min(sides) / max(sides))) if getattr(read, "fit", "") == "crop" else 0
    return Inspection("", texts, thumbnail, cropped_percent)


def _read_with_thumbnail(
    cache: DiskCache, read: Decode | None, path: Path
) -> tuple[Array | None, bytes, tuple[int, ...]]:
    """The reader's result, the thumbnail, and two sides in the proportion of the frame."""
    is_image = path.suffix.lower() in KINDS["images"]
    if is_video(path) and not is_image:
        with share_decoders(), Video(path, 4 * THUMBNAIL_SIDE) as video:
            video.announce(partial(video.select_indices, _THUMBNAIL_FRAMES))
            if decode_frames := getattr(read, "decode_frames", None):  # its features take 20 times as long
                content = decode_frames(path)
            else:
                content = decode_file(cache, path, read) if read else None
            return content, create_thumbnail(*video.sample_frames(_THUMBNAIL_FRAMES)), video.scaler.upright_size
    content = read(path) if read else None
    if is_image:
        pixels = content
        if pixels is None or pixels.dtype != "uint8" or pixels.shape[2:] != (3,):
            pixels = read_reduced(path, 4 * THUMBNAIL_SIDE)
        return content, create_thumbnail(pixels), pixels.shape[:2]
    if not read:
        read_recording(path, _ANY_SENSOR)
    return content, b"", (1, 1)
