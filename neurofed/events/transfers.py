"""The progress of long downloads and uploads, in the words of all views."""

from __future__ import annotations

from neurofed import units
from neurofed.v1.monitor_pb2 import Transfer


def describe_transfer(transfer: Transfer) -> str:
    """A worker's progress, such as `uploads: 1.2 MB of 4.0 MB`."""
    verb = "uploads" if transfer.is_upload else "downloads"
    return f"{verb}: {units.data(transfer.done_bytes)} of {units.data(transfer.size_bytes)}"


def compute_transferred_fraction(transfer: Transfer) -> float:
    """The fraction of the bytes that has arrived."""
    return transfer.done_bytes / transfer.size_bytes if transfer.size_bytes > 0 else 0.0
