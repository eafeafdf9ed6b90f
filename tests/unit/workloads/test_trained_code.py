"""A model gets the version of its package that trained it, from this machine's own copy, or is refused."""

import importlib
import os
import stat
import sys
import traceback
from pathlib import Path

import pytest
from support.plugin_package import install_owls

from neurofed import plugins
from neurofed.errors import ConfigError, DataError
from neurofed.plugin_source import read_source
from workloads import registry, saved_import
from workloads.trained_code import OVERRIDE_VARIABLE, find_trained_code, get_training_digest

PACKAGE = {
    "__init__.py": """from __future__ import annotations
from dataclasses import dataclass
from workloads.plugin import Plugin

@dataclass(frozen=True)
class Settings:
    rounds: int = 1

WORKLOAD = Plugin("owls", "calls", {"small": Settings()}, "owls.task:create")
""",
    "parts/gain.py": "GAIN = 1\n",
    "task.py": """import importlib
from importlib import import_module, resources
from pathlib import Path

import owl_layers
import owls.parts.gain
from .parts import gain

def create(settings, seed):
    from owls.parts.gain import GAIN
    try:
        from owls import added
    except ImportError:
        added = None
    modules = gain, owls.parts.gain, importlib.import_module("owls.parts.gain"), import_module(".gain", "owls.parts")
    files = Path(__file__).with_name("mean.txt"), resources.files(__package__) / "mean.txt"
    gains = {GAIN, *(module.GAIN for module in modules)}
    return gains, owl_layers.WIDTH // (1 - seed), bool(added), {file.read_text() for file in files}
""",
    "mean.txt": "0.5",
}
FIRST, EDITED = ({1}, 16, False, {"0.5"}), ({22}, 128, True, {"0.5"})


def restart():
    for name in [name for name in sys.modules if name.startswith(("owl", "_saved_"))]:
        del sys.modules[name]
    sys.meta_path[:] = [finder for finder in sys.meta_path if not isinstance(finder, saved_import.SavedImporter)]
    saved_import._IMPORTERS.clear()


@pytest.fixture
def source(tmp_path, monkeypatch):
    folder = install_owls(tmp_path / "site", monkeypatch)
    (folder / "parts").mkdir()
    for name, text in PACKAGE.items():
        (folder / name).write_text(text)
    yield folder
    restart()


def edit(source):
    (source / "parts/gain.py").write_text("GAIN = 22\n")
    (source / "added.py").write_text("X = 1\n")
    (source.parent / "owl_layers.py").write_text("WIDTH = 128\n")
    sys.path_importer_cache.pop(str(source), None)


def answer(digest, seed=0):
    return find_trained_code("owls", digest).require().prepare(None, seed)


def list_copies():
    return sorted(Path(os.environ["XDG_STATE_HOME"]).glob("neurofed/.code/owls/*"))


def test_two_versions_run_in_one_process(source):
    first = get_training_digest("owls")
    assert find_trained_code("owls", first).workload is registry.load("owls")
    edit(source)
    restart()
    second = get_training_digest("owls")
    assert [answer(digest) for digest in (second, first, second, "")] == [EDITED, FIRST, EDITED, EDITED]
    assert [stat.S_IMODE(copy.stat().st_mode) for copy in list_copies()] == [0o600, 0o600]
    with pytest.raises(ZeroDivisionError) as raised:
        answer(first, seed=1)
    assert f"{first}.zip/owls/task.py" in (shown := "".join(traceback.format_exception(raised.value)))
    assert "owl_layers.WIDTH // (1 - seed)" in shown


def test_a_running_process_imports_no_edited_module_for_its_model(source):
    first = get_training_digest("owls")
    edit(source)
    assert answer(first) == FIRST


def test_a_notebook_that_has_imported_an_earlier_version_gets_the_models_code(source):
    assert importlib.import_module("owls.task").create(None, 0) == FIRST
    edit(source)
    assert answer(read_source(registry.available()["owls"]).digest) == EDITED


def test_a_reloaded_package_trains_under_its_new_digest(source):
    first = get_training_digest("owls")
    edit(source)
    assert get_training_digest("owls") == first
    importlib.reload(sys.modules["owls"])
    assert get_training_digest("owls") != first


def test_a_model_outlasts_a_broken_edit_and_a_moved_entry_point(source):
    first = get_training_digest("owls")
    restart()
    (source / "__init__.py").write_text("def broken(")
    (source.parent / "owl_calls-0.1.dist-info/entry_points.txt").write_text("[neurofed.workloads]\nowls = owls.new:W\n")
    assert answer(first) == FIRST


def test_a_run_of_version_0_9_finds_its_code_by_the_digest_with_comments(source):
    earlier = read_source(registry.available()["owls"]).text_digest
    first = get_training_digest("owls")
    assert find_trained_code("owls", earlier).digest == first != earlier
    edit(source)
    restart()
    assert (answer(earlier), find_trained_code("owls", earlier).digest) == (FIRST, first)


@pytest.mark.parametrize("harm", ["deleted", "cut", "replaced"])
def test_without_a_whole_copy_a_model_runs_only_on_request(source, monkeypatch, harm):
    first = get_training_digest("owls")
    (copy,) = list_copies()
    edit(source)
    restart()
    second = get_training_digest("owls")
    if harm == "deleted":
        copy.unlink()
    else:
        copy.write_bytes(copy.read_bytes()[:200] if harm == "cut" else copy.with_stem(second).read_bytes())
    with pytest.raises(ConfigError, match=f"owl-calls has changed .*{first[:8]}.* no copy.*{OVERRIDE_VARIABLE}=1"):
        answer(first)
    monkeypatch.setenv(OVERRIDE_VARIABLE, "1")
    assert (answer(first), find_trained_code("owls", first).digest) == (EDITED, second)


def test_an_import_repairs_its_copy(source):
    get_training_digest("owls")
    (copy,) = list_copies()
    whole = copy.read_bytes()
    copy.write_bytes(b"")
    restart()
    registry.load("owls")
    assert copy.read_bytes() == whole


@pytest.mark.parametrize("digest", ["../owls/" + 56 * "a", "*", 64 * "a" + "\n", 7, None, ["a"]])
def test_only_a_digest_selects_a_copy(source, digest):
    with pytest.raises(DataError, match="expected a SHA-256 digest"):
        find_trained_code("owls", digest)


def test_a_package_is_imported_also_if_its_copy_cannot_be_written(source, monkeypatch, caplog):
    monkeypatch.setenv("NEUROFED_CODE_DIR", str(source / "mean.txt"))
    assert answer(plugins.describe_code(registry.GROUP, "owls").sha256) == FIRST
    assert "cannot keep a copy of the code of owls" in caplog.text


BY_PATH = {
    "sys.path": "sys.path.append(str(FILE.parent))\n    from gain import GAIN",
    "import_module": "sys.path.append(str(FILE.parent))\n    GAIN = importlib.import_module('gain').GAIN",
    "a namespace": "sys.path.append(str(FILE.parents[1]))\n    import parts.gain\n    GAIN = parts.gain.GAIN",
    "a spec": "spec = importlib.util.spec_from_file_location('any', FILE)\n"
    "    spec.loader.exec_module(module := importlib.util.module_from_spec(spec))\n    GAIN = module.GAIN",
    "runpy": "GAIN = runpy.run_path(str(FILE))['GAIN']",
    "exec": "exec(FILE.read_text(), found := {})\n    GAIN = found['GAIN']",
}


@pytest.mark.parametrize("way", BY_PATH)
def test_a_file_that_is_imported_by_path_is_the_saved_one_or_refused(source, way, monkeypatch):
    head = "import importlib.util, pathlib, runpy, sys\nFILE = pathlib.Path(__file__).parent / 'parts/gain.py'\n"
    (source / "task.py").write_text(f"{head}def create(settings, seed):\n    {BY_PATH[way]}\n    return GAIN\n")
    monkeypatch.setattr(sys, "path", list(sys.path))
    first = get_training_digest("owls")
    (source / "added.py").write_text("X = 1\n")
    restart()
    assert answer(first) == 1
    edit(source)
    restart()
    try:
        assert answer("") == 22  # from now on, the process has the installed file under its short name
        if way in ("sys.path", "import_module", "a namespace"):
            assert answer(first) == 1
        else:
            with pytest.raises(ConfigError, match=r"loads .*gain\.py by its path, but that file has changed"):
                answer(first)
    finally:
        for name in ("gain", "parts", "parts.gain"):
            sys.modules.pop(name, None)
