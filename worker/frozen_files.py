"""Gets the frozen files that a task names and this machine lacks: from the fleet service, or in Flower's messages."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable

from neurofed import units
from neurofed.errors import ConfigError
from neurofed.storage import frozen_store
from neurofed.storage.frozen_store import Download, FrozenStore
from neurofed.v1 import fleet_pb2

_LOG = logging.getLogger(__name__)
_PROGRESS_INTERVAL_S = 5.0

ReadPiece = Callable[[str, int], Awaitable[fleet_pb2.ReadFrozenFileResponse]]
"""Returns the piece of a file, by digest and offset."""


async def fetch_files(task: fleet_pb2.Task, store: FrozenStore | None, owner: str, read_piece: ReadPiece) -> None:
    """Fetch the missing files of a task.

    Args:
        task: names the files.
        store: keeps them; None means this machine's cache.
        owner: the worker's name.
        read_piece: asks the aggregator.

    Raises:
        DataError: if the aggregator sends something else.
        StorageError: if a file cannot be written.
    """
    entries = {key: value.text for config in task.content.configs.values() for key, value in config.values.items()}
    digests = frozen_store.list_task_files(entries)
    missing = [digest for digest in digests if not await asyncio.to_thread(frozen_store.find, digest)]
    for digest in missing:
        store = store or require_cache()
        store.prune(digests)
        download = Download(store, digest, owner)
        logged_s = 0.0
        while not download.complete:
            piece = await read_piece(digest, download.offset)
            await asyncio.to_thread(download.append, piece.data, piece.size_bytes)
            if download.complete or time.monotonic() - logged_s >= _PROGRESS_INTERVAL_S:
                logged_s = time.monotonic()
                received = units.data(download.offset)
                size = units.data(piece.size_bytes)
                _LOG.info("received %s of %s of the frozen file %s", received, size, digest[:12])


def require_cache() -> FrozenStore:
    """The store of a process without a state folder.

    Raises:
        ConfigError: if the user has no home folder.
    """
    if (cache := frozen_store.open_cache()) is None:
        raise ConfigError("there is no home folder for the run's frozen files: set NEUROFED_CACHE to a folder")
    return cache
