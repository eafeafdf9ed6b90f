"""Mistakes with `--ray` that show without a cluster. None of these tests reaches Ray."""

import sys

import pytest

import neurofed
from neurofed.errors import ConfigError
from neurofed.simulation.on_ray.connection import connect


@pytest.fixture(autouse=True)
def without_ray(monkeypatch):
    monkeypatch.setitem(sys.modules, "ray", None)


@pytest.mark.parametrize("address", ["head", "local", "ray://head:10001", "http://head:8265", "head:0", ":6379", True])
def test_an_address_that_is_not_the_heads_is_refused(address, tmp_path):
    with pytest.raises(ConfigError, match="expected the HOST:PORT"):
        neurofed.run(preset="tiny", ray=address, out=tmp_path)
    assert not list(tmp_path.iterdir())


def test_a_missing_extra_is_named(tmp_path):
    with pytest.raises(ConfigError, match="the extra `simulation` is not installed"):
        neurofed.run(preset="tiny", ray="auto", out=tmp_path)


def test_a_list_of_devices_and_a_dashboard_are_refused(tmp_path):
    with pytest.raises(ConfigError, match="one device, got cuda:0,cuda:1"), connect("auto", ["cuda:0", "cuda:1"]):
        pass
    with pytest.raises(ConfigError, match="Ray trains without a dashboard"):
        neurofed.run(preset="tiny", ray="auto", http=8000, out=tmp_path)
