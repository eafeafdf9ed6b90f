"""Keeps Flower's simulation engine, Ray, from contacting other machines."""

from __future__ import annotations

import os
from pathlib import Path


def prepare_offline_ray(home: Path) -> dict[str, str]:
    """The environment for a process that starts Ray, with `home` as its home folder.

    Without a description of its cluster there, Ray asks the metadata services of clouds, also with usage statistics
    off. Without clusters, it listens on the loopback address.
    """
    home.mkdir(parents=True, exist_ok=True)
    (home / "ray_bootstrap_config.yaml").write_text("provider: {type: local}")
    return {
        "XDG_CACHE_HOME": str(Path.home() / ".cache"),  # the kernels are not compiled again
        **os.environ,
        "HOME": str(home),
        "FLWR_HOME": str(home / "flwr"),
        "FLWR_TELEMETRY_ENABLED": "0",
        "RAY_USAGE_STATS_ENABLED": "0",
        "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",
    }
