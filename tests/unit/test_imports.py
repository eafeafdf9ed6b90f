"""The imports of the five packages flow one way."""

import ast
import graphlib
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())


def _modules(root, packages):
    """The file of each module, by the module's name."""
    paths = (path for package in packages for path in (root / package).rglob("*.py"))
    return {".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__"): path for path in paths}


def _imports(name, modules):
    """The modules that one imports: at its top, in functions, or only for type checkers."""
    package = name if modules[name].name == "__init__.py" else name.rpartition(".")[0]
    imported = set()
    for node in ast.walk(ast.parse(modules[name].read_text())):
        if isinstance(node, ast.Import):
            imported.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            base = package.rsplit(".", node.level - 1)[0] if node.level else ""
            source = ".".join(filter(None, (base, node.module)))
            imported.update(one if (one := f"{source}.{alias.name}") in modules else source for alias in node.names)
    return imported & (modules.keys() - {name})


def _circle(root, packages):
    """Modules that import each other in a circle, each the next; empty if there are none."""
    modules = _modules(root, packages)
    try:
        graphlib.TopologicalSorter({name: _imports(name, modules) for name in modules}).prepare()
    except graphlib.CycleError as error:
        return error.args[1][::-1]
    return []


@pytest.mark.slow
def test_no_files_import_each_other_in_a_circle():
    circle = _circle(ROOT, PROJECT["tool"]["importlinter"]["root_packages"])
    assert not circle, " -> ".join(circle)


@pytest.mark.parametrize("line", ["import p.a", "from . import a", "def f():\n    from p.a import x"])
def test_a_circle_is_found(tmp_path, line):
    (tmp_path / "p").mkdir()
    (tmp_path / "p/a.py").write_text("from p import b")
    (tmp_path / "p/b.py").write_text(line)
    assert set(_circle(tmp_path, ["p"])) == {"p.a", "p.b"}


def test_each_module_of_neurofed_has_a_layer():
    contract = next(
        one for one in PROJECT["tool"]["importlinter"]["contracts"] if "neurofed.cli" in one.get("layers", ())
    )
    listed = {word for layer in contract["layers"] for word in layer.split()}
    assert {name for name in _modules(ROOT, ["neurofed"]) if name.count(".") == 1} <= listed
