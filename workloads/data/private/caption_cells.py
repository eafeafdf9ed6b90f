"""Finds the captions in a cell of a table. Exports write several as a list or an object of JSON, Python or NumPy."""

from __future__ import annotations

import ast
import contextlib
import re
from typing import Final

from neuro_engine.nesting import parse_json
from neurofed.errors import DataError
from neurofed.python_parsing import parse_with_retries
from workloads.data.tables import Column, match_titles

PARSE_ERRORS: Final = (ValueError, SyntaxError, TypeError, RecursionError, MemoryError)
_TEXT_KEY: Final = Column("caption", "captions sentence sentences text raw description")
_NESTED_START: Final = re.compile(r"""(?:array|c|list)?[\[{(]\s*(?:[\[\]{}]|[bu]?['"]|[\w.]+\(|(?:null|None|nan)\b)""")
_PROSE_END: Final = re.compile(r"""[\]})][\s.:][^\[\]{}()'"]*$""")
"""A caption may begin with a remark in brackets."""
_STRING: Final = re.compile(r"""('(?:[^'\\]|\\.)*+'|"(?:[^"\\]|\\.)*+")(\s+(?=['"]))?""")
_MIN_TOKENS: Final = 3


def split_cell(cell: str) -> list[str]:
    """The captions in a cell. Raises `DataError` if it is nested in an unknown way."""
    if not _NESTED_START.match(cell) or _PROSE_END.search(cell):
        return [cell]
    for parse in (parse_json, parse_python):
        with contextlib.suppress(*PARSE_ERRORS):
            return _list_texts(parse(cell))
    raise DataError(
        f"expected a caption, or a list of captions or of objects with the key caption, got {cell[:60]!r}: write a "
        "line FILE,CAPTION for each caption"
    )


def parse_python(cell: str) -> object:
    """The value of a literal. NumPy writes no commas between strings, so Python would join them."""
    with_commas = _STRING.sub(lambda found: f"{found[1]}," if found[2] else found[1], cell)
    return parse_with_retries(ast.literal_eval, with_commas)


def _list_texts(value: object) -> list[str]:
    if value is None:
        return []
    if isinstance(value, str):
        return split_cell(value.encode(errors="replace").decode())
    if isinstance(value, dict) and (positions := match_titles(list(map(str, value)), (_TEXT_KEY,))):
        return _list_texts(list(value.values())[positions[_TEXT_KEY.name]])
    if not isinstance(value, list | tuple):
        raise TypeError(type(value))
    texts = [text for item in value for text in _list_texts(item)]
    if len(texts) >= _MIN_TOKENS and all(text.isascii() and len(text.split()) == 1 for text in texts):
        raise DataError(f"expected captions, got single words such as {texts[0][:40]!r}: join them with spaces")
    return texts
