"""Imports OpenCV, which only the extra `video` installs."""

from __future__ import annotations

from typing import Any

from .host import ConfigError, install_command


def import_opencv() -> Any:
    """The package OpenCV, on one thread. Raises `ConfigError` if it is not installed."""
    try:
        import cv2
    except ImportError as error:
        raise ConfigError(f"the extra `video` is not installed ({error}): {install_command('video')}") from None
    if cv2.getNumThreads() > 1:  # the images are so small that more threads mostly wait for each other
        cv2.setNumThreads(1)
    return cv2
