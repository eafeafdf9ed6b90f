"""Where a camera keeps frames, and which. Commands import this module at their start, so it imports nothing large."""

from typing import Final

UNLABELLED_FOLDER: Final = "unlabelled"
"""The folder among a worker's private data in which its camera keeps frames."""
KEEP_MAX_FILES: Final = 200
KEEP_BELOW: Final = 0.8
"""An answer with less confidence is uncertain."""
MAX_WINDOW_S: Final = 600.0
