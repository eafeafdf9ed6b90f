"""Counts the lines of code of the manual's scripts with an own algorithm: imports, data and network included."""

from __future__ import annotations

import ast
from pathlib import Path
from typing import Any

from support.results import must

_EXAMPLES = Path(__file__).parents[3] / "examples"
_SCRIPTS = {"FedNova": "fednova.py", "SAM": "sam.py", "a firing-rate penalty": "rate_penalty.py"}
_MAX_LINES = 25
Row = dict[str, Any]


def count_code_lines(source: str) -> int:
    """The lines that are not empty, comments or docstrings."""
    texts = [x for x in ast.walk(ast.parse(source)) if isinstance(x, ast.Expr) and isinstance(x.value, ast.Constant)]
    in_text = {number for text in texts for number in range(text.lineno, (text.end_lineno or text.lineno) + 1)}
    lines = enumerate((line.strip() for line in source.splitlines()), 1)
    return sum(1 for number, line in lines if line and not line.startswith("#") and number not in in_text)


def measure(quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the targets."""
    lines = {name: count_code_lines((_EXAMPLES / file).read_text()) for name, file in _SCRIPTS.items()}
    rows = [{"source": "own algorithms, counted", "algorithm": name, "lines": count} for name, count in lines.items()]
    return rows, [must(f"lines of a script for {name}", n, "<=", _MAX_LINES) for name, n in lines.items()]
