"""All that the readers use of the rest of NeuroFed. An export replaces this file."""

from neuro_engine.extras import install_command, pip_command
from neuro_engine.nesting import parse_json
from neurofed.errors import ConfigError, DataError
from neurofed.storage.npy_lock import NPY_LOCK
from neurofed.system.memory import reserve_memory
from workloads.notices import warn_once

__all__ = [
    "NPY_LOCK",
    "ConfigError",
    "DataError",
    "install_command",
    "parse_json",
    "pip_command",
    "reserve_memory",
    "warn_once",
]
