"""Reads a file so that whoever needs it next, in this run or another, does not decode it again."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from workloads.data.clip_length import read_length_s
from workloads.data.private.disk_cache import Array, DiskCache
from workloads.readers.video_decoder import share_decoders
from workloads.readers.videos import is_video


def decode_file(cache: DiskCache, path: Path, decode: Callable[[Path], Array]) -> Array:
    """`decode(path)`. If that opens a video, the cache gets its length, which a run needs for held-out clips."""
    with share_decoders() as opened:
        content = decode(path)
        if path in opened:
            read_length_s(cache, path)
    return content


def read_feature_input(cache: DiskCache, path: Path, decode: Callable[[Path], Array]) -> Array:
    """`decode_file` for frames that become features. Those of a video are kept for samples and other backbones."""
    key = getattr(decode, "cache_key", "")
    if not key or not is_video(path):
        return decode(path)
    entry = cache.locate(path, key)._replace(is_spare=True)
    if (content := cache.load(entry)) is None:
        content = decode_file(cache, path, decode)
        cache.store(entry, content)
    return content
