"""Counts the lines and conditions of files, for review: each `if`, in any form, and each `and` and `or`.

python tests/count_conditions.py FILE...
"""

import ast
import sys
from pathlib import Path


def count_conditions(node):
    if isinstance(node, ast.BoolOp):
        return len(node.values) - 1
    return len(node.ifs) if isinstance(node, ast.comprehension) else isinstance(node, ast.If | ast.IfExp)


if __name__ == "__main__":
    texts = [Path(name).read_text() for name in sys.argv[1:]]
    conditions = sum(count_conditions(node) for text in texts for node in ast.walk(ast.parse(text)))
    print(f"{conditions} conditions in {sum(len(text.splitlines()) for text in texts)} lines")  # noqa: T201
