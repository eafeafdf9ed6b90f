"""The aggregator's test data: a folder that can give no score is refused with its reason."""

import pytest
from support.pictures import pictures

import neurofed
from neurofed.errors import ConfigError
from server.own_data import load_test_data
from workloads.registry import resolve_settings

RUN = neurofed.run_spec(
    "image-classification", preset="small", data="camera", settings={"workload.classes": "blue,green"}
)
SETTINGS = resolve_settings(RUN)


def test_unknown_classes_are_counted(tmp_path):
    assert load_test_data(pictures(tmp_path, "blue red", 3), RUN, SETTINGS).unknown_classes == {"red": 3}


def test_a_folder_without_examples_is_refused(tmp_path):
    with pytest.raises(ConfigError, match="has no test data"):
        load_test_data(tmp_path, RUN, SETTINGS)


def test_a_folder_without_a_class_of_the_run_is_refused(tmp_path):
    with pytest.raises(ConfigError, match="have the classes red, but the run has blue, green"):
        load_test_data(pictures(tmp_path, "red", 3), RUN, SETTINGS)


def test_a_folder_of_damaged_files_is_refused(tmp_path):
    (tmp_path / "blue").mkdir()
    (tmp_path / "blue/a.png").write_bytes(b"no image")
    with pytest.raises(ConfigError, match=r"none of the test files .* can be read; blue/a\.png"):
        load_test_data(tmp_path, RUN, SETTINGS)
