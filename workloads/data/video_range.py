"""The earlier name of a reader."""

from workloads.readers.video_range import *  # noqa: F403
