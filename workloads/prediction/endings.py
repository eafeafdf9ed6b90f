"""The endings of the files that a model reads."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final

ANY_ENDING: Final = "*"
"""Among a model's endings: a user's function reads the files, so it gets those with other endings too."""
_ENDING: Final = re.compile(r"\.[a-z0-9]{1,10}")


def is_ending(text: str) -> bool:
    """Whether a text is an ending in lower case, such as `.wav`. A temporary file can safely have it."""
    return bool(_ENDING.fullmatch(text))


def takes_ending(endings: Collection[str], ending: str) -> bool:
    """Whether a model with these endings reads a file with this one, which is in lower case."""
    return is_ending(ending) and (ending in endings or ANY_ENDING in endings)
