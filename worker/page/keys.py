"""The keys that label frames. A class keeps its key when others come and go."""

from __future__ import annotations

import contextlib
import json
import logging
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from neuro_engine.nesting import parse_json
from neurofed.errors import StorageError
from neurofed.storage.files import write_atomically

_LOG = logging.getLogger(__name__)
KEYS_FILE: Final = "class-keys.json"
KEYS: Final = "1234567890"


class ClassKeys:
    """Any thread may use it. With a `state_dir`, the keys outlast a restart."""

    def __init__(self, state_dir: Path | None = None) -> None:
        self._path = state_dir and state_dir / KEYS_FILE
        self._lock = threading.Lock()
        self._classes: dict[str, str] = {}
        """By key. A class that is gone stays until its key is needed, so it has the same key if it returns."""
        if self._path:
            with contextlib.suppress(OSError, ValueError, TypeError):
                stored = parse_json(self._path.read_bytes())
                self._classes = {key: str(stored[key]) for key in KEYS if key in stored}

    def assign(self, names: Sequence[str]) -> dict[str, str]:
        """The key of each of today's classes that has one, in the order of the keyboard."""
        with self._lock:
            free = [key for key in KEYS if self._classes.get(key) not in names]
            free.sort(key=lambda key: key in self._classes)
            new = [name for name in names if name not in self._classes.values()]
            self._store(self._classes | dict(zip(free, new, strict=False)))
            return {self._classes[key]: key for key in KEYS if self._classes.get(key) in names}

    def swap(self, first: str, second: str) -> None:
        """Let a key follow a class that is renamed."""
        others = {first: second, second: first}
        with self._lock:
            self._store({key: others.get(name, name) for key, name in self._classes.items()})

    def _store(self, classes: dict[str, str]) -> None:
        if self._path and classes != self._classes:
            try:
                write_atomically(self._path, json.dumps(classes).encode())
            except StorageError as error:
                _LOG.warning("the keys of the classes may change with a restart: %s", error)
        self._classes = classes
