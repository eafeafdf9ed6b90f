"""What the readers use in place of NeuroFed. It does not check the free memory before it decodes a large file."""

import contextlib
import functools
import json
import logging
import threading

NPY_LOCK = threading.Lock()
parse_json = json.loads  # an export reads only the JSON that it has written
_PACKAGES = {"video": "av opencv-python-headless", "events": "aedat", "heic": "pillow-heif", "images": "scikit-image"}


class ConfigError(Exception):
    """A value is wrong, or a package is missing."""


class DataError(Exception):
    """A file cannot be read."""


def pip_command(packages: str) -> str:
    """The command that installs packages."""
    return f"pip install {packages}"


def install_command(extra: str) -> str:
    """The command that installs the packages of one of NeuroFed's extras."""
    return pip_command(_PACKAGES[extra])


def reserve_memory(need_bytes: int, subject: str) -> contextlib.AbstractContextManager[None]:
    """Context manager that does nothing."""
    return contextlib.nullcontext()


@functools.cache
def warn_once(text: str) -> None:
    """Write a warning to the log, unless it was written before."""
    logging.getLogger(__name__).warning("%s", text)
