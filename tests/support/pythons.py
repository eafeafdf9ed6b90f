"""Other versions of Python, which `make .venv/pythonVERSION/installed` provides."""

import os
import sys
import sysconfig
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def find_python(version: str) -> str | Path:
    """Its program. Without it, the test is skipped, or fails if NEUROFED_REQUIRE has `pythons`."""
    if version == sysconfig.get_python_version():
        return sys.executable
    folder = f".venv/python{version}"
    if not (ROOT / folder / "installed").exists():
        is_required = "pythons" in os.environ.get("NEUROFED_REQUIRE", "").split(",")
        (pytest.fail if is_required else pytest.skip)(f"needs Python {version}: make {folder}/installed")
    return ROOT / folder / "bin/python"
