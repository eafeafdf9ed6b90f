"""Where the real data sets and the peer libraries are."""

from __future__ import annotations

import os
import sys
from pathlib import Path

PEERS = Path(sys.prefix, "peers")
"""Where `make .venv/interop` installs the libraries of `.ci/peers.txt`."""


def data_folder() -> Path:
    """The folder of the real data sets. It may be missing."""
    return Path(os.environ.get("NEUROFED_DATA", "../shared/data"))
