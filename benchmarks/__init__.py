"""Benchmarks: `python -m benchmarks.NAME [--quick] [--json FILE]`."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests"))  # for the fixtures in the package `support`
