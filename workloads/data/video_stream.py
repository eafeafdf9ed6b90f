"""The earlier name of a reader."""

from workloads.readers.video_stream import *  # noqa: F403
