"""Parses all JSON and TOML, from files and from the network, with one limit on their nesting.

Python's parsers recurse until the stack ends, and so does most code that walks their results. A dotted key of TOML
takes memory that grows with the square of its length. So a text is checked before it is parsed.
"""

from __future__ import annotations

import json
import re
import tomllib
from array import array
from itertools import accumulate
from typing import Any, Final

MAX_DEPTH: Final = 64
"""Most lists and tables that may lie within each other. The whole of a TOML file is a table, too."""

_STEPS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
"""Turns brackets into the signed bytes 1 and -1."""
_NOT_STRUCTURE: Final = bytes(set(range(256)) - set(b'"[{]}'))
_TOML_STRING_OR_COMMENT: Final = re.compile(
    r'"""(?:"{0,2}(?:[^"\\]++|\\.))*+"{0,5}'
    r"|'''.*?(?:'{3,5}|\Z)"
    r'|"(?:[^"\\\n]++|\\.)*+"?'
    r"|'[^'\n]*'?"
    r"|#[^\n]*",
    re.DOTALL,
)
"""A string that never ends matches too, because a search from each of its quotes would take quadratic time."""
_DOTTED_KEY: Final = re.compile(r"\.[\w. \t-]*")


def parse_json(text: str | bytes, **options: Any) -> Any:
    """As `json.loads`, with its options. Bytes are UTF-8.

    Raises:
        ValueError: if the text is not JSON, or is nested too deeply.
    """
    require_shallow_json(text.encode(errors="replace") if isinstance(text, str) else text)
    return json.loads(text if isinstance(text, str) else text.decode("utf-8-sig"), **options)


def require_shallow_json(data: bytes) -> None:
    """Raise a `ValueError` if JSON in UTF-8 is nested too deeply. It takes a fraction of the time of parsing."""
    if data.count(b"[") + data.count(b"{") <= MAX_DEPTH:
        return
    unescaped = data.replace(b"\\\\", b"").replace(b'\\"', b"")
    # Most strings have no brackets. Removing two quotes in a row leaves everything else inside or outside a string
    marks = unescaped.translate(_STEPS, _NOT_STRUCTURE).replace(b'""', b"")
    steps = array("b", b"".join(marks.split(b'"')[::2]))
    _require_depth(max(accumulate(steps), default=0))


def parse_toml(text: str) -> dict[str, Any]:
    """As `tomllib.loads`.

    Raises:
        ValueError: if the text is not TOML, or is nested too deeply.
    """
    structure = _TOML_STRING_OR_COMMENT.sub("_", text)
    require_shallow_json(structure.encode(errors="replace"))  # without its strings, TOML has the same brackets
    _require_depth(max((key[0].count(".") for key in _DOTTED_KEY.finditer(structure)), default=0))
    table = tomllib.loads(text)
    _require_depth(_measure_depth(table))  # the depths of headers, keys and brackets add up
    return table


def _measure_depth(table: dict[str, Any]) -> int:
    depth = 0
    level: list[Any] = [table]
    while level:
        depth += 1
        values = (value for one in level for value in (one.values() if isinstance(one, dict) else one))
        level = [value for value in values if isinstance(value, dict | list)]
    return depth


def _require_depth(depth: int) -> None:
    if depth > MAX_DEPTH:
        raise ValueError(f"it is nested too deeply: expected at most {MAX_DEPTH} levels of lists and tables")
