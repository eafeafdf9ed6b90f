"""What an answer says about a file that is unlike the training data."""

from typing import Final

UNKNOWN_ABOVE: Final = 1.0
"""An example is unknown if its `unknown_score` is higher."""
STILL_WARNING: Final = "nothing moves, so the model has no action to classify"
"""The warning of an answer begins with this if the video or window is still."""
STILL_UNKNOWN_SCORE: Final = 2 * UNKNOWN_ABOVE
"""The score of a window of which the reader has left nothing. All classes then have the same confidence."""
