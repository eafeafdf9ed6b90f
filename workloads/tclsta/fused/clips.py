"""Chooses the reader that serves the frozen streams and the motion stream at once."""

from __future__ import annotations

from workloads.pretrained.xclip import is_xclip
from workloads.readers.clips.changes import ChangeReader
from workloads.readers.clips.joint import FrameReader, JointReader
from workloads.readers.clips.views import ViewReader
from workloads.tclsta.settings import Settings


def create_reader(settings: Settings) -> JointReader:
    """The reader of a task."""
    frames = FrameReader() if is_xclip(settings.frozen_backbone) else ViewReader.from_settings(settings.frozen_streams)
    return JointReader(frames, ChangeReader.from_settings(settings))
