"""Deleting the file of a format removes that format, and the other quick tests of the folders' reader still pass."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FORMATS = Path("workloads/data/private/formats")
READER_TESTS = [
    *(path for path in sorted(ROOT.glob("tests/unit/workloads/data/test_*.py")) if "data.private" in path.read_text()),
    ROOT / "tests/property/test_reading_properties.py",
    ROOT / "tests/unit/neurofed/cli/test_data_advice.py",
]


@pytest.mark.parametrize("module", sorted(path.stem for path in (ROOT / FORMATS).glob("[!_]*.py")))
def test_without_a_format_only_its_own_tests_fail(tmp_path, module):
    copy = tmp_path / "copy"
    shutil.copytree(ROOT / "workloads", copy / "workloads")
    (copy / FORMATS / f"{module}.py").unlink()
    options = ["-q", "-m", "not slow and not drill", "-p", "no:cacheprovider", f"--basetemp={tmp_path / 'files'}"]
    # With -m, Python imports from the working folder first
    command = [sys.executable, "-m", "pytest", *options, *READER_TESTS]
    done = subprocess.run(command, cwd=copy, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    summary = done.stdout.splitlines()[-1]
    print(module, summary)
    assert re.search(r"\d+ xfailed", summary), "no quick test needs this format"
