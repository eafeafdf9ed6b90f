"""Plug-ins and scripts import readers of data by the names of the release."""

import importlib

import pytest


@pytest.mark.filterwarnings("ignore:.* has moved:DeprecationWarning")
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("media.pictures.read_picture", "data.images.read_image"),
        ("event_files.read_recording", "data.events.read_recording"),
        ("own_data.listed", "own_data.list_examples"),
        ("own_data.listing.listed", "own_data.list_examples"),
        ("own_data.names_of", "own_data.parse_class_names"),
    ],
)
def test_an_old_name_is_the_same_function(old, new):
    def resolve(path):
        module, _, name = f"workloads.{path}".rpartition(".")
        return getattr(importlib.import_module(module), name)

    assert resolve(old) is resolve(new)
