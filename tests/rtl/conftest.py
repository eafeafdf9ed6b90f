"""Tests that simulate need Icarus Verilog."""

import pytest
from support.chip_rtl import SIMULATOR
from support.common import need_program


@pytest.fixture(autouse=True)
def _simulator():
    need_program(SIMULATOR)
