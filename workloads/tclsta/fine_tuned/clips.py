"""The public name of the reader of frame differences."""

from workloads.readers.clips.changes import ChangeReader

__all__ = ["ChangeReader"]
