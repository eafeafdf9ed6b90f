"""The earlier name of a reader."""

from workloads.readers.video_decoder import *  # noqa: F403
