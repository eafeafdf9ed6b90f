"""What users build upon is what it was when someone last looked at it: every public name, with its arguments."""

from __future__ import annotations

import difflib
import re
import runpy
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).resolve().parents[2]
GOLDEN = Path(__file__).with_name("python_api.txt")
REWRITE = "python tests/golden/test_python_api.py"


def _surface() -> list[str]:
    import griffe

    public = runpy.run_path(str(ROOT / "docs/site/pages.py"))["PYTHON"]
    loader = griffe.GriffeLoader(search_paths=[ROOT])
    for package in sorted({name.partition(".")[0] for name in public}):
        loader.load(package)
    loader.resolve_aliases()
    return sorted(line for name in public for line in _describe(loader.modules_collection[name], name))


def _describe(member: Any, path: str) -> Iterator[str]:
    """A line for a name and each of its public members, by griffe's rules: `__all__`, else no leading underscore."""
    found = member.final_target if member.is_alias else member
    if found.is_function:
        yield str(found.signature(name=path))
    elif found.is_attribute:
        if not str(found.value).startswith("TypeVar("):
            yield path
    else:
        if found.is_class:
            begin = found.all_members.get("__init__")
            yield str(begin.signature(name=path, return_type=False)) if begin else path
        for name, inner in found.members.items():
            if inner.is_public and not inner.is_module and name not in ("__init__", "__post_init__"):
                yield from _describe(inner, f"{path}.{name}")


def test_the_manual_the_examples_and_the_template_import_only_public_names() -> None:
    public = {line.partition("(")[0] for line in GOLDEN.read_text().splitlines()}
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md")]
    programs = [
        *ROOT.glob("examples/*.py"),
        *ROOT.glob("examples/*.ipynb"),
        *ROOT.glob("neurofed/cli/template/**/*.py"),
    ]
    imports = re.compile(r"from ((?:neurofed|neuro_engine|workloads|server|worker)\b[\w.]*) import \(?([\w, ]+)")
    shown = {
        f"{module}.{name.split()[0]}"
        for file in (*pages, *programs)
        for module, names in imports.findall(file.read_text())
        for name in names.split(",")
    }
    assert "neuro_engine.layers.SpikingLinear" in shown
    assert shown - public - {name.rpartition(".")[0] for name in public} == set()


@pytest.mark.slow
def test_no_public_name_changes_unseen() -> None:
    from support.common import need

    need("griffe", "docs")
    changes = "\n".join(
        difflib.unified_diff(GOLDEN.read_text().splitlines(), _surface(), "was", "is", n=0, lineterm="")
    )
    assert not changes, f"if users are meant to see this, tell them in CHANGELOG.md, then run {REWRITE}\n{changes}"


if __name__ == "__main__":
    GOLDEN.write_text("\n".join(_surface()) + "\n")
