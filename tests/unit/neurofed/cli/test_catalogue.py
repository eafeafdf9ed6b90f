"""`neurofed workloads` explains presets and settings."""

import json
from dataclasses import dataclass, make_dataclass

import pytest
from click.testing import CliRunner

import neurofed
from neurofed.cli import cli
from neurofed.options.meanings import read_meanings
from workloads import registry
from workloads.guide import RECOMMENDATIONS


def _print(*arguments):
    return CliRunner().invoke(cli, ["workloads", *arguments], catch_exceptions=False).stdout


@pytest.mark.parametrize("name", registry.available())
def test_each_setting_has_a_meaning_and_each_preset_a_purpose(name):
    workload = registry.load(name)
    assert all(registry.describe_preset(workload, preset) for preset in workload.presets)
    for kind in set(map(type, workload.presets.values())):
        assert [key for key, meaning in read_meanings(kind).items() if not meaning] == []


@pytest.mark.slow
def test_a_workload_is_explained_with_the_values_of_a_preset():
    text = _print("video-classification", "--preset", "tiny")
    assert max(map(len, text.splitlines())) <= 120
    words = " ".join(text.split())
    assert "carry_state=true Whether membranes keep their state" in words
    assert "Choices: constant, cosine." in words
    assert f"rounds={registry.load('video-classification').presets['tiny'].rounds} Number of" in words
    entry = json.loads(_print("video-classification", "--preset", "full", "--json"))["video-classification"]
    assert entry["presets"]["full"].keys() == entry["settings"].keys()
    assert entry["settings"].keys() - entry["read_settings"] == {
        *("backbone", "spikes", "start", "features", "fine_tune", "frozen_backbone", "loose", "span_s")
    }
    assert entry["presets"]["small"].keys() < entry["settings"].keys()


@pytest.mark.slow
def test_the_list_has_purposes_and_its_json_all_values():
    assert _print().startswith("For real data")
    assert "changing-world" not in _print().partition("Demos")[0]
    assert "For a quick test" in _print("videos")
    assert json.loads(_print("--json"))["interpolation"]["presets"]["small"]["rounds"] == 1


def test_meanings_are_inherited_also_by_a_class_without_source():
    @dataclass
    class Base:
        """Settings.

        Attributes:
            size: rows and
                columns.
        """

        size: int = 1
        rate: float = 0.1
        """A rate."""

    made = make_dataclass("Made", [("rate", float, 0.5), ("other", int, 0)], bases=(Base,))
    assert read_meanings(made) == {"size": "rows and columns.", "rate": "A rate.", "other": ""}


def test_the_overview_recommends_perceptual_with_its_caveat():
    words = " ".join(_print().split())
    assert "super-resolution perceptual Real photos that should look sharp. It invents texture." in words
    assert "image-classification resnet18 Tens of thousands" in words


def test_each_recommendation_is_a_preset_and_a_run_stores_no_alias():
    for row in RECOMMENDATIONS:
        run = neurofed.run_spec(row.workload, preset=row.preset)
        assert run.workload in registry.available()
        assert row.preset in registry.load(run.workload).presets
    assert neurofed.run_spec("videos", preset="events") == neurofed.run_spec("tclsta", preset="events")
