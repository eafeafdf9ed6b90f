"""Shared code reads optional settings by their names, so a renamed one must not go unnoticed."""

from dataclasses import dataclass, fields

from workloads import registry
from workloads.torch_module.settings import create_settings_class
from workloads.traits import WorkloadTraits, describe_settings


def test_some_settings_have_each_trait():
    images = registry.load("image-classification").presets["fedsnn-cifar10"]
    photos = registry.load("super-resolution").presets["photos"]
    owners = {"has_trained_start": photos, "enlarges_images": photos}
    module = create_settings_class(lambda: None, {}, has_strategy=True)()
    of_module = "is_users_module", "has_own_optimizer", "has_own_round", "has_local_layers", "own_strategy"
    owners |= dict.fromkeys(of_module, module)
    for field in fields(WorkloadTraits):
        settings = owners.get(field.name, images)
        assert getattr(describe_settings(settings), field.name) == getattr(settings, field.name)


def test_settings_need_only_rounds():
    @dataclass
    class Settings:
        rounds: int = 1

    assert describe_settings(Settings()) == WorkloadTraits()
