"""Reads a video for the frozen streams and for the motion stream at once."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import numpy as np

from workloads.own_data import Array, Decode
from workloads.tclsta.fine_tuned.clips import ChangeReader
from workloads.tclsta.pretrained.clips import ViewReader
from workloads.tclsta.settings import Settings


@dataclass(frozen=True, slots=True)
class _JointReader:
    """Reads the vector of `frames`, followed by the views of `changes`. Its name is in the keys of cached clips."""

    frames: ViewReader
    changes: ChangeReader

    @property
    def cache_key(self) -> str:
        return repr(self)

    def __call__(self, path: Path) -> Array:
        return np.append(self.frames(path), self.changes(path))


def create_reader(settings: Settings) -> Decode:
    """The reader of a task."""
    return _JointReader(ViewReader.from_settings(settings.frozen_streams), ChangeReader.from_settings(settings))
