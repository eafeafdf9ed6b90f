"""Imports OpenCV, which only the extra `video` installs."""

from __future__ import annotations

from typing import Any

from neurofed.plugins import import_extra


def import_opencv() -> Any:
    """The package OpenCV, on one thread. Raises `ConfigError` if it is not installed."""
    cv2 = import_extra("cv2", "video")
    if cv2.getNumThreads() > 1:  # the images are so small that more threads mostly wait for each other
        cv2.setNumThreads(1)
    return cv2
