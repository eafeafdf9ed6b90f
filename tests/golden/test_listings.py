"""Folders have the examples, labels, splits and groups of version 0.9.0. Groups decide what epsilon covers."""

import pytest
from support.recorded_folders import describe_case, load_cases, write_case


@pytest.mark.slow
def test_each_folder_has_its_recorded_listing(tmp_path):
    changed = [
        (number, case["name"])
        for number, case in enumerate(load_cases(), 1)
        if describe_case(write_case(tmp_path / str(number), case), case) != case["listing"]
    ]
    assert changed == []
