"""Shared code reads optional settings by their names, so a renamed one must not go unnoticed."""

from dataclasses import dataclass, fields

from workloads import registry
from workloads.traits import WorkloadTraits, describe_settings


def test_the_settings_of_images_or_of_super_resolution_have_every_trait():
    images = registry.load("image-classification").presets["fedsnn-cifar10"]
    photos = registry.load("super-resolution").presets["photos"]
    for field in fields(WorkloadTraits):
        settings = photos if field.name in ("has_trained_start", "enlarges_images") else images
        assert getattr(describe_settings(settings), field.name) == getattr(settings, field.name)


def test_settings_need_only_rounds():
    @dataclass
    class Settings:
        rounds: int = 1

    assert describe_settings(Settings()) == WorkloadTraits()
