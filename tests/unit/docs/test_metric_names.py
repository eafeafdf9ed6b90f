"""The generated page of metric names has all names of the code."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

import pytest

from neurofed import metrics

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture(scope="module")
def page() -> str:
    text: str = runpy.run_path(str(ROOT / "docs/site/pages.py"))["metrics"]()
    return text


def test_every_metric_of_a_run_is_listed(page: str) -> None:
    """A name is missing if its docstring does not end with its provenance."""
    listed = set(re.findall(r"`(.+?)`", "".join(re.findall(r"^\| (`.+?`) \|", page, re.MULTILINE))))
    names = {value for name, value in vars(metrics).items() if name.isupper() and isinstance(value, str)}
    assert names - listed == {*metrics.REFERENCES, metrics.BACKBONE, metrics.PRIVACY}  # only parts of names
    assert {"psnr-db", "psnr-db/gain", "psnr-db/private", "quality"} <= listed


def test_a_series_has_its_type_and_labels(page: str) -> None:
    assert "| `neurofed_worker_up` | gauge | worker |" in page
    assert "| `neurofed_worker_tasks_total` | counter | outcome |" in page
