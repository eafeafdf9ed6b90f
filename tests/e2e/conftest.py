"""Fixtures that start real processes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.federation import Federation, open_federation


@pytest.fixture
def federation(tmp_path: Path) -> Iterator[Federation]:
    with open_federation(tmp_path) as federation:
        yield federation


@pytest.fixture(scope="module")
def undisturbed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Federation]:
    """Where a file's tests train, once for all of them, what they compare with."""
    with open_federation(tmp_path_factory.mktemp("undisturbed")) as federation:
        yield federation
