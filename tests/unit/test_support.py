"""A test that needs an extra or a program is skipped without it, unless CI says that it has to be there."""

import functools
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.common import need, need_program


@pytest.mark.parametrize("required", [None, "", "dev", "interoperability,dev"])
def test_without_the_extra_a_test_is_skipped(monkeypatch, required):
    monkeypatch.delenv("NEUROFED_REQUIRE", raising=False)
    if required is not None:
        monkeypatch.setenv("NEUROFED_REQUIRE", required)
    with pytest.raises(pytest.skip.Exception, match="needs the extra `interop`"):
        need("no_such_module", "interop")


@pytest.mark.parametrize("required", ["interop", "dev,interop"])
def test_without_a_required_extra_it_fails(monkeypatch, required):
    monkeypatch.setenv("NEUROFED_REQUIRE", required)
    with pytest.raises(ModuleNotFoundError, match="no_such_module"):
        need("no_such_module", "interop")


@pytest.mark.parametrize("required", ["", "interop"])
def test_with_the_extra_it_gets_the_module(monkeypatch, required):
    monkeypatch.setenv("NEUROFED_REQUIRE", required)
    assert need("json", "interop") is json


@pytest.mark.parametrize("required", [None, "", "interop", "no-such-program-2"])
def test_without_the_program_a_test_is_skipped(monkeypatch, required):
    monkeypatch.delenv("NEUROFED_REQUIRE", raising=False)
    if required is not None:
        monkeypatch.setenv("NEUROFED_REQUIRE", required)
    with pytest.raises(pytest.skip.Exception, match="needs the program `no-such-program`"):
        need_program("no-such-program")


def test_without_a_required_program_it_fails(monkeypatch):
    monkeypatch.setenv("NEUROFED_REQUIRE", "interop,no-such-program")
    with pytest.raises(pytest.fail.Exception, match="needs the program `no-such-program`"):
        need_program("no-such-program")


@pytest.mark.parametrize("required", ["", "a-program"])
def test_with_the_program_it_goes_on(monkeypatch, tmp_path, required):
    program = tmp_path / "a-program"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("NEUROFED_REQUIRE", required)
    need_program("a-program")


def run_pytest(folder, *options):
    """The names of the tests that have run."""
    command = [sys.executable, "-m", "pytest", "-rA", *options]
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_PLUGINS": "xdist.plugin"}
    environment["PYTEST_DEBUG_TEMPROOT"] = str(folder)  # else it deletes the large folders of earlier sessions
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    return set(re.findall(r"^(?:PASSED|FAILED) \S+::test_(\S+)", done.stdout, re.MULTILINE))


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--numprocesses", "2")], ids=["one process", "xdist"])
def test_a_second_session_runs_only_what_has_not_passed(tmp_path, options):
    shutil.copy(Path(__file__).parents[1] / "conftest.py", tmp_path)
    (tmp_path / "test_module.py").write_text("import pytest\npytest.importorskip('extra')\ndef test_whole(): pass")
    (tmp_path / "test_single.py").write_text(
        "import pytest\ndef test_plain(): pass\ndef test_plain_slow(): pass\ndef test_wrong(): assert False\n"
        "def test_extra(): pytest.importorskip('extra')"
    )

    run_tests = functools.partial(run_pytest, tmp_path, "--passed=passed.txt", *options)
    assert run_tests("-k", "not slow") == {"plain", "wrong"}
    (tmp_path / "extra.py").touch()
    assert run_tests() == {"plain_slow", "extra", "whole", "wrong"}
