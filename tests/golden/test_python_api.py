"""What users build upon is what it was when someone last looked at it: every public name, with its arguments."""

from __future__ import annotations

import difflib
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

    modules = runpy.run_path(str(ROOT / "docs/site/pages.py"))["PYTHON"]
    loader = griffe.GriffeLoader(search_paths=[ROOT])
    for package in sorted({name.partition(".")[0] for name in modules}):
        loader.load(package)
    loader.resolve_aliases()
    return sorted(line for name in modules for line in _names(loader.modules_collection[name], name))


def _names(place: Any, path: str) -> Iterator[str]:
    """A line for each public name of a module or class, by griffe's rules: `__all__`, else no leading underscore."""
    for name, member in place.members.items():
        if not member.is_public or member.is_module or name in ("__init__", "__post_init__"):
            continue
        found = member.final_target if member.is_alias else member
        own = f"{path}.{name}"
        if found.is_function:
            yield str(found.signature(name=own))
        elif found.is_class:
            begin = found.all_members.get("__init__")
            yield str(begin.signature(name=own, return_type=False)) if begin else own
            yield from _names(found, own)
        else:
            yield own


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
