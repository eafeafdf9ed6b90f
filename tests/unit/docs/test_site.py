"""The documentation as a site: it builds without a warning, and its reference is that of the code."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from support.common import need

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    need("mkdocs", "docs")
    folder = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "mkdocs", "build", "--quiet", "--site-dir", str(folder)]
    done = subprocess.run(
        command, check=False, cwd=ROOT, capture_output=True, text=True, env={**os.environ, "NO_MKDOCS_2_WARNING": "1"}
    )
    assert (done.returncode, done.stderr) == (0, "")
    return folder


def _words(page: Path) -> str:
    return re.sub(r"<[^>]+>", "", page.read_text())


@pytest.mark.slow
def test_every_command_is_in_the_reference(site: Path) -> None:
    words = _words(site / "reference" / "cli.html")
    listed = subprocess.run([sys.executable, "-m", "neurofed", "--help"], capture_output=True, text=True, check=True)
    commands = re.findall(r"^  (\w+)  ", listed.stdout, re.MULTILINE)
    assert len(commands) > 20
    for command in commands:
        assert f"neurofed {command}" in words


@pytest.mark.slow
def test_settings_have_their_words_and_defaults(site: Path) -> None:
    words = _words(site / "reference" / "settings.html")
    assert "carry_state" in words
    assert "Whether membranes keep their state from frame to frame" in words
    assert "For a quick test" in words
    assert "the fraction of elements that a worker sends" in words
    assert "the norm to which changes of the model are clipped" in words


@pytest.mark.slow
def test_protocol_chips_and_python_are_described(site: Path) -> None:
    assert "rpc Work(stream WorkRequest)" in _words(site / "reference" / "protocol.html")
    assert "core20_28nm" in _words(site / "reference" / "chips.html")
    assert "train_step(inputs, targets, loss, optimizer)" in _words(site / "reference" / "python.html")


@pytest.mark.slow
def test_results_come_along(site: Path) -> None:
    assert (site / "results" / "main_job.json").is_file()
    assert "results/main_job.json" in (site / "benchmarks.html").read_text()
