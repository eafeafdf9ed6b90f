"""The earlier name of a reader."""

from workloads.readers.clip_paths import *  # noqa: F403
