"""The worker's local data: their metadata, the files of each round, and the held-out examples."""
