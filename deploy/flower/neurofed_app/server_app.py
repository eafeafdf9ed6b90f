"""The ServerApp."""

from neurofed.cli.imports import pause_garbage_collection

with pause_garbage_collection():  # Flower starts a process for each run
    from server.flower_runtime.app import app

__all__ = ["app"]
