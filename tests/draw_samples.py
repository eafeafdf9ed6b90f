"""Draws names and error messages from the source, for review: can each be understood without opening its file?

python tests/draw_samples.py --seed 0 [FOLDER...]
"""

import argparse
import ast
import random
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PACKAGES = ("neurofed", "neuro_engine", "workloads", "server", "worker")
GENERATED = ROOT / "neurofed" / "v1"


def list_names(module, tree):
    """A module's own name, and those of its classes, functions and constants."""
    yield "module", module
    for node in tree.body:
        if isinstance(node, ast.ClassDef):
            yield "class", f"{module}.{node.name}"
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield "function", f"{module}.{node.name}"
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            for target in ast.walk(node):
                if isinstance(target, ast.Name) and isinstance(target.ctx, ast.Store) and target.id.isupper():
                    yield "constant", f"{module}.{target.id}"


def list_messages(tree):
    """Line and text of each string that an error class or a `require` gets. Values appear as `{expression}`."""
    for call in ast.walk(tree):
        if isinstance(call, ast.Call) and ast.unparse(call.func).endswith(("Error", "require")) and call.args:
            parts = call.args[-1].values if isinstance(call.args[-1], ast.JoinedStr) else call.args[-1:]
            if any(isinstance(part, ast.Constant) and isinstance(part.value, str) for part in parts):
                words = (part.value if isinstance(part, ast.Constant) else ast.unparse(part) for part in parts)
                yield call.lineno, "".join(words)


def draw_samples(folders, seed, name_count=30, message_count=10):
    """The lines to print. The same seed and source give the same lines."""
    names, messages = [], []
    for path in sorted(path for folder in folders for path in (ROOT / folder).rglob("*.py")):
        if not path.is_relative_to(GENERATED):
            tree, file = ast.parse(path.read_text("utf-8")), path.relative_to(ROOT)
            module = ".".join(file.with_suffix("").parts).removesuffix(".__init__")
            names += [f"{kind:<9} {name}" for kind, name in list_names(module, tree)]
            messages += [f"{file}:{line}: {text}" for line, text in list_messages(tree)]
    rng = random.Random(seed)
    lines = []
    for title, population, count in (("names", names, name_count), ("error messages", messages, message_count)):
        sample = sorted(rng.sample(population, min(count, len(population))))
        lines += [f"{len(sample)} of {len(population)} {title}, seed {seed}:", *(f"  {line}" for line in sample)]
    return lines


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folders", nargs="*", default=PACKAGES, help="default: the five packages")
    parser.add_argument("--seed", type=int, default=0)
    print(*draw_samples(**vars(parser.parse_args())), sep="\n")  # noqa: T201
