"""Frozen files: large constants of a run, such as a pretrained backbone, that every machine needs with the same bits.

A setting names the source. The aggregator makes the file from it once, and *pins* the setting to the file's digest:
`timm/resnet18.a1_in1k@sha256:DIGEST`. Workers and model files only have pinned values, and never open their source.

A workload declares such settings in the attribute `frozen_files` of its settings' class, and its task calls `read`.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import logging
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

from neurofed.errors import ConfigError, DataError, StorageError
from neurofed.storage import frozen_store
from neurofed.storage.files import write_atomically
from neurofed.storage.frozen_store import FrozenStore
from neurofed.transport import heap
from workloads.traits import describe_settings

_LOG = logging.getLogger(__name__)
_PINNED = re.compile(r"(.*)@sha256:([0-9a-f]{64})", re.DOTALL)
_MAX_HELD_FILES = 4

_held: dict[str, bytes] = {}
"""The newest files that came without a store, such as those in model files, by digest."""


@dataclass(frozen=True, slots=True)
class FrozenFile:
    """Declares that a setting names the source of a frozen file.

    Attributes:
        plan: `MODULE:NAME` of a function that finds the source, and returns a `Recipe`. It takes the settings, and
            raises a `ConfigError` if there is no such source. Whoever submits a run chooses the source.
        depends_on: all other settings that change the bytes of the file.
        applies: whether a value of the setting, without its digest, names a source.
        predicts: whether a prediction needs the file. Model files have only the digest of another one.
    """

    plan: str
    depends_on: tuple[str, ...] = ()
    applies: Callable[[str], bool] = bool
    predicts: bool = True


@dataclass(frozen=True, slots=True)
class Recipe:
    """How a frozen file is made.

    Attributes:
        key: identifies the content of the source, and the version of `build`. Equal recipes are built once.
        build: returns the bytes of the file.
    """

    key: str
    build: Callable[[], bytes]


def split_pin(value: str) -> tuple[str, str]:
    """The source and the digest in a setting's value. The digest is empty if the value is not pinned."""
    return (match[1], match[2]) if (match := _PINNED.fullmatch(value)) else (value, "")


def list_files(settings: Any) -> dict[str, FrozenFile]:
    """The settings that name a frozen file with these values."""
    declared: Mapping[str, FrozenFile] = describe_settings(settings).frozen_files
    return {name: file for name, file in declared.items() if file.applies(split_pin(getattr(settings, name))[0])}


def list_digests(settings: Any) -> dict[str, str]:
    """The digest of each frozen file, by setting. Call it on all settings that come from another machine.

    Raises:
        ConfigError: if one is not pinned, so that `read` would open its source.
    """
    digests = {name: split_pin(getattr(settings, name))[1] for name in list_files(settings)}
    for name, digest in digests.items():
        if not digest:
            raise ConfigError(f"setting {name!r}: expected SOURCE@sha256:DIGEST, got {getattr(settings, name)[:200]!r}")
    return digests


def list_prediction_digests(settings: Any) -> dict[str, str]:
    """Those of `list_digests` whose files a prediction needs."""
    files = list_files(settings)
    return {name: digest for name, digest in list_digests(settings).items() if files[name].predicts}


def find_digest(settings: Any, name: str) -> str:
    """The digest of a setting's file. If the setting is not pinned, the file is made here. Errors: see `make`."""
    return split_pin(getattr(settings, name))[1] or make(settings, name)


def read(settings: Any, name: str) -> bytes:
    """The bytes of a setting's file. They may have come from another machine. Errors: see `make` and `read_digest`."""
    return read_digest(find_digest(settings, name))


def read_digest(digest: str) -> bytes:
    """The bytes with this digest.

    Raises:
        DataError: if this machine does not have them.
    """
    return _held.get(digest) or frozen_store.read(digest)


def hold(content: bytes) -> str:
    """Let `read` find a file in memory, and return its digest."""
    digest = hashlib.sha256(content).hexdigest()
    _held.pop(digest, None)
    _held[digest] = content
    for old in list(_held)[:-_MAX_HELD_FILES]:
        _held.pop(old, None)
    return digest


def keep(folder: Path, content: bytes) -> str:
    """Store a file in the folder of a run, so that tasks can name it. Returns its digest.

    Raises:
        StorageError: if it cannot be written.
    """
    return FrozenStore(folder).add(content)


def pin(settings: Any, name: str) -> str:
    """The pinned value of a setting. Of a local source it has only the name, because other machines get it."""
    source, digest = split_pin(getattr(settings, name))
    digest = digest or make(settings, name)
    return f"{Path(source).name if source.startswith(('/', '~', '.')) else source}@sha256:{digest}"


def make(settings: Any, name: str) -> str:
    """Make a setting's file from its source, unless the cache has the result. Returns its digest.

    Raises:
        ConfigError: if the source is missing or invalid.
    """
    declared, source = list_files(settings)[name], split_pin(getattr(settings, name))[0]
    recipe: Recipe = resolve_name(declared.plan)(replace(settings, **{name: source}))
    inputs = [declared.plan, recipe.key, *(repr(getattr(settings, other)) for other in declared.depends_on)]
    cache = frozen_store.open_cache()
    index = cache and cache.folder / "made" / hashlib.sha256(json.dumps(inputs).encode()).hexdigest()
    with contextlib.suppress(OSError, ValueError, DataError):
        if index and frozen_store.find(digest := index.read_text()):
            return digest
    _LOG.info("preparing the %s %s; later runs reuse the result", name, source)
    with heap.retain_large_blocks():
        content = recipe.build()
    if cache and index:
        try:
            digest = cache.add(content)
            write_atomically(index, digest.encode())
        except StorageError as error:
            _LOG.warning("the %s is not kept for later runs: %s", name, error)
        else:
            cache.prune([digest])
            return digest
    return hold(content)
