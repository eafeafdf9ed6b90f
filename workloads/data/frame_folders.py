"""The earlier name of a reader."""

from workloads.readers.frame_folders import *  # noqa: F403
