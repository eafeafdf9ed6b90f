"""The ClientApp."""

from neurofed.cli.imports import pause_garbage_collection

with pause_garbage_collection():  # Flower starts a process for each message
    from worker.client_app import app

__all__ = ["app"]
