"""Pins the frozen files of a run before its first round. The run's folder keeps their bytes."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial
from pathlib import Path

from google.protobuf.message import Message as Payload

from neuro_engine.models.pretrained.downloads import watch_downloads
from neurofed.errors import ConfigError, DataError
from neurofed.storage.frozen_store import FrozenStore
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import FrozenFilePinned, FrozenFileRequested
from server.models.initial import inherit_frozen_files, load_initial
from workloads import registry
from workloads.pretrained import frozen


def pin_files(run: RunSpec, folder: Path, emit: Callable[[Payload], object], recorded: Collection[str]) -> None:
    """Make the files that the run's settings name, store them in its folder, and put their digests into `run`.

    Args:
        run: the run; changed in place.
        folder: its folder.
        emit: writes an event to its log.
        recorded: the settings that the log has pinned already. Their sources are not needed any more.

    Raises:
        ConfigError: if a source is missing or invalid, or a pinned file is lost.
        StorageError: if a file cannot be written.
    """
    settings = registry.read_settings(run)
    names = frozen.list_files(settings)
    if run.initial and set(names) - set(recorded):
        settings = replace(settings, **inherit_frozen_files(run, settings, load_initial(folder.parent, run.initial)))
    for name in names:
        if name not in recorded:
            emit(FrozenFileRequested(setting=name))
        store = FrozenStore(folder)
        with watch_downloads(partial(_emit_download, emit, name)):
            value = frozen.pin(settings, name)
        digest = frozen.split_pin(value)[1]
        _store_file(store, settings, name, digest)
        run.settings[name] = value
        if name not in recorded:
            size_bytes = store.get_path(digest).stat().st_size
            emit(FrozenFilePinned(setting=name, value=value, sha256=digest, size_bytes=size_bytes))


def _emit_download(emit: Callable[[Payload], object], setting: str, file: str, size_bytes: int) -> None:
    emit(FrozenFileRequested(setting=setting, download=file, size_bytes=size_bytes))


def _store_file(store: FrozenStore, settings: object, name: str, digest: str) -> None:
    try:
        store.adopt(digest)
    except DataError:
        store.add(_recover_file(store, settings, name, digest))


def _recover_file(store: FrozenStore, settings: object, name: str, digest: str) -> bytes:
    """The bytes of a file that is in no store. They are in memory, or the source may still give the same ones."""
    try:
        return frozen.read_digest(digest)
    except DataError:
        reason = "its source now gives other bytes"
    try:
        if frozen.make(settings, name) == digest:
            return frozen.read_digest(digest)
    except ConfigError:
        reason = "its source is not available"
    raise ConfigError(
        f"setting {name!r}: {store.get_path(digest)} is missing or damaged, and {reason}: copy this file from the "
        "original run, or from a worker's state folder, then resume the run"
    )
