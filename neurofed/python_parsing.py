"""Makes calls of Python's parser safe beside other threads."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Final, TypeVar

_Source = TypeVar("_Source")
_Parsed = TypeVar("_Parsed")
_RETRIES: Final = 5


def parse_with_retries(parse: Callable[[_Source], _Parsed], source: _Source) -> _Parsed:
    """Call a function that uses `ast.parse`, and repeat it if another thread has disturbed it.

    In Python 3.11, all threads share the parser's depth counter. So a call fails with a `SystemError` if another thread
    parses meanwhile, as torch does when it is imported. A lock of ours would not keep torch out.
    """
    for _ in range(_RETRIES):
        with contextlib.suppress(SystemError):
            return parse(source)
    return parse(source)
