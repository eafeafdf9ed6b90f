"""What the fields of a dataclass mean, from their docstrings and types. The command line and the manual print it."""

from __future__ import annotations

import ast
import dataclasses
import inspect
import itertools
import re
import textwrap
from typing import Annotated, Any, Literal, get_args, get_origin, get_type_hints

from neurofed.python_parsing import parse_with_retries

_ATTRIBUTE_PATTERN = re.compile(r"^ {4}(\w+): (.+(?:\n {8}.+)*)", re.MULTILINE)


def read_meanings(kind: type[Any]) -> dict[str, str]:
    """The docstring of each field, as one line; empty if it has none.

    It stands below the field, or under `Attributes:` in the class's docstring. A field without one has that of its
    base class.
    """
    found: dict[str, str] = {}
    for base in reversed(kind.__mro__[:-1]):
        found.update(_ATTRIBUTE_PATTERN.findall(inspect.cleandoc(base.__doc__ or "")))
        found.update(_read_field_docstrings(base))
    return {field.name: " ".join(found.get(field.name, "").split()) for field in dataclasses.fields(kind)}


def describe_settings_class(kind: type[Any]) -> dict[str, str]:
    """As `read_meanings`, with the choices of each setting that has some."""
    hints = get_type_hints(kind, include_extras=True)
    return {name: f"{text} {_describe_choices(hints[name])}".strip() for name, text in read_meanings(kind).items()}


def _describe_choices(hint: Any) -> str:
    if get_origin(hint) is Annotated:
        hint = get_args(hint)[0]
    return f"Choices: {', '.join(map(str, get_args(hint)))}." if get_origin(hint) is Literal else ""


def _read_field_docstrings(kind: type[Any]) -> dict[str, str]:
    try:
        source = parse_with_retries(inspect.getsource, kind)
        definition = parse_with_retries(ast.parse, textwrap.dedent(source)).body[0]
    except (OSError, TypeError, SyntaxError):  # the class was made at run time, or installed without its source
        return {}
    return {
        field.target.id: below.value.value
        for field, below in itertools.pairwise(getattr(definition, "body", ()))
        if isinstance(field, ast.AnnAssign) and isinstance(field.target, ast.Name)
        if isinstance(below, ast.Expr) and isinstance(below.value, ast.Constant) and isinstance(below.value.value, str)
    }
