"""What a model family declares is what its task does, and users see only that."""

import dataclasses
import itertools
import json
import subprocess
import sys
from contextlib import contextmanager
from types import SimpleNamespace
from typing import get_args, get_type_hints

import pytest
from click.testing import CliRunner
from support.families import TINY_RUNS, create_trainer, train_one_round

from neurofed.cli import cli
from neurofed.errors import ConfigError
from neurofed.options.compatibility import RunSetup
from neurofed.v1.control_pb2 import RunSpec
from workloads import registry
from workloads.family import FamilySettings, list_settings
from workloads.tclsta.settings import Settings as VideoSettings

WORKLOADS = {
    workload.name: workload for workload in registry.load_all() if isinstance(workload.presets["small"], FamilySettings)
}
FAMILIES = {
    f"{name} {family.name}": family for name, one in WORKLOADS.items() for family in one.presets["small"].families
}
CHOOSING = {"family", "perceptual", "backbone", "fine_tune", "loose", "streams", "integer_spikes", "text_tower"}
"""They choose the family. So they have an effect if no task reads them, and code of two families may read them."""
SHARED_DATA = {"partition", "alpha", "min_partition_size", "classes_per_worker", "clients", "per_round"}
OTHER_SCHEDULES = {"rounds", "momentum", "lr_schedule", "lr_half_rounds"}
NOT_IN_TINY_RUN = {
    "image-classification from-scratch": {"tables"},
    "image-classification pretrained": {"tables"},
    "image-classification fine-tuned": {"tables"},
    "image-classification resnet18": {"tables"},
    "image-classification resnet18-counts": {"tables"},
    "super-resolution unet": {"images", "patches"},
    "super-resolution photos": {"images", "patches", "rate_target"},
    "super-resolution perceptual": {"images", "patches"},
    "super-resolution fast": {"images", "patches"},
    "super-resolution pretrained": {"images", "patches", "degradation"},
    "tclsta two-streams": {"split", "test_clips", "norm", "joint_lr_factor"},
    "tclsta motion-only": {"split", "test_clips"},
    "tclsta pretrained": {"split", "spatial_rounds", "temporal_rounds", "joint_rounds", "joint_lr_factor"},
    "tclsta fine-tuned": {"split"},
    "tclsta fused": {"split"},
    "tclsta loose": {"split"},
    "video-captioning pretrained": {"train_clips", "validation_clips", "vocabulary_sha256"},
    "video-captioning clip": {"train_clips", "validation_clips", "vocabulary_sha256"},
}
"""What a family reads only from generated or published data, in later rounds, or with other values of its settings."""


@contextmanager
def record_reads(family, kind):
    """Collects the settings that code reads to use them, and not to copy or check them."""
    names = set(list_settings(kind))
    read = set()

    def get(settings, name):
        if name in names and is_use(sys._getframe(1)) and settings.model_family is family:
            read.add(name)
        return object.__getattribute__(settings, name)

    def is_use(frame):
        module = frame.f_globals["__name__"]
        is_generated = frame.f_code.co_filename == "<string>"  # such as `__eq__`
        is_generic = module in ("dataclasses", "workloads.family", "workloads.traits", "workloads.pretrained.frozen")
        return not (is_generated or is_generic or module.endswith(".families"))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(kind, "__getattribute__", get, raising=False)
        yield read


def test_every_family_has_a_tiny_run():
    assert FAMILIES.keys() == TINY_RUNS.keys()


@pytest.mark.parametrize("case", FAMILIES)
def test_a_family_names_real_settings_and_a_preset_of_its_own(case):
    family = FAMILIES[case]
    settings = WORKLOADS[case.split()[0]].presets[family.preset]
    assert settings.model_family is family
    assert {*family.reads, *family.tolerates} <= set(list_settings(type(settings)))
    assert not set(family.reads) & set(family.tolerates)


SWITCHES = {
    **dict.fromkeys(("perceptual", "fine_tune", "loose", "integer_spikes"), (False, True)),
    **dict.fromkeys(("backbone", "frozen_backbone", "text_tower"), ("", "file")),
    **dict.fromkeys(("max_spikes", "steps"), (1, 4)),
    "blocks": (0, 4),
    "streams": ("both", "motion", "events"),
    "model": ("conv3", "spiking_resnet18"),
}


@pytest.mark.parametrize("workload", WORKLOADS)
def test_any_switches_suit_exactly_one_family(workload):
    small = WORKLOADS[workload].presets["small"]
    assert get_args(get_type_hints(type(small))["family"]) == tuple(family.name for family in small.families)
    switches = {name: values for name, values in SWITCHES.items() if hasattr(small, name)}
    for values in itertools.product(*switches.values()):
        settings = SimpleNamespace(**dict(zip(switches, values, strict=True)))
        assert sum(bool(family.applies(settings)) for family in small.families) == 1, settings


@pytest.mark.parametrize(
    ("workload", "preset", "changes", "family"),
    [
        ("image-classification", "small", {"backbone": "net.safetensors", "augment": "false"}, "pretrained"),
        ("image-classification", "small", {"model": "spiking_resnet18"}, "resnet18"),
        ("image-classification", "resnet18-counts", {"max_spikes": "1", "steps": "4"}, "resnet18"),
        ("tclsta", "fine-tuned", {"frozen_backbone": "hog"}, "fused"),
        ("tclsta", "fused", {"frozen_backbone": ""}, "fine-tuned"),
        ("tclsta", "small", {"streams": "motion"}, "motion-only"),
        ("super-resolution", "small", {"blocks": "2"}, "photos"),
    ],
)
def test_a_setting_switches_the_family_of_a_preset(workload, preset, changes, family):
    assert WORKLOADS[workload].settings(preset, changes).family == family
    assert WORKLOADS[workload].settings(preset, {**changes, "family": family}).family == family


def test_a_family_that_the_other_settings_do_not_suit_is_refused():
    with pytest.raises(ConfigError, match=r"describe a network without a backbone.*use --preset fine-tuned"):
        WORKLOADS["image-classification"].settings("small", {"family": "fine-tuned"})


@pytest.mark.slow
@pytest.mark.parametrize("case", FAMILIES)
def test_a_family_reads_the_settings_that_it_declares(case, tmp_path):
    family = FAMILIES[case]
    kind = type(WORKLOADS[case.split()[0]].presets["small"])
    with record_reads(family, kind) as read:
        trainer = create_trainer(case, tmp_path)
        network = train_one_round(trainer)
        trainer.task.score(network)
        trainer.task.samples(network)
        trainer.task.file_input() or trainer.task.file_answer({})
    assert trainer.task.settings.model_family is family
    assert read - CHOOSING <= set(family.reads)
    assert set(family.reads) - read - CHOOSING - SHARED_DATA - OTHER_SCHEDULES == NOT_IN_TINY_RUN.get(case, set())


def change(value):
    if isinstance(value, bool):
        return not value
    return value + (".safetensors" if isinstance(value, str) else 1)


@pytest.mark.parametrize("case", FAMILIES)
def test_each_setting_that_a_family_does_not_read_is_refused_unless_it_is_tolerated(case):
    family = FAMILIES[case]
    settings = WORKLOADS[case.split()[0]].presets[family.preset]
    for name in settings.unread_settings.keys() - CHOOSING - {"frozen_backbone", "loose"}:
        changed = {name: change(getattr(settings, name))}
        if name in family.tolerates:
            assert dataclasses.replace(settings, **changed).model_family is family
            continue
        with pytest.raises(ConfigError, match=f"setting '{name}' has no effect on .*; remove it, or use --preset"):
            dataclasses.replace(settings, **changed)


@pytest.mark.parametrize(
    ("workload", "preset", "settings", "notes"),
    [
        ("tclsta", "fed-nmnist", {"temporal": "mean"}, ["workload.temporal has no effect on the motion stream alone"]),
        ("super-resolution", "small", {"bands": "true"}, ["workload.bands has no effect on the U-Net student"]),
        ("tclsta", "events", {"model": "conv3"}, ["workload.model has no effect on the network for event recordings"]),
        ("tclsta", "fused", {"frozen_backbone": ""}, []),
        ("super-resolution", "small", {"bands": "true", "blocks": "2"}, []),
    ],
)
def test_a_run_notes_the_settings_that_its_model_does_not_read(workload, preset, settings, notes):
    run = RunSpec(workload=workload, preset=preset, settings=settings)
    run.data = "own" if preset in ("events", "fused") else ""
    found = registry.find_all_conflicts(run, registry.resolve_settings(run), RunSetup(), refused=False)
    assert [note for note in found if note.startswith("workload.")] == notes


@pytest.mark.slow
def test_the_catalogue_lists_the_settings_that_the_model_of_a_preset_reads():
    arguments = ["workloads", "videos", "--preset", "fused"]
    listed = json.loads(CliRunner().invoke(cli, [*arguments, "--json"]).stdout)["videos"]["read_settings"]
    assert set(listed) == {"family", *FAMILIES["tclsta fused"].reads}
    text = CliRunner().invoke(cli, arguments).stdout
    assert "  frozen_backbone=" in text
    assert "  temporal=" not in text


def test_a_subclass_may_add_settings():
    @dataclasses.dataclass(frozen=True, kw_only=True)
    class OwnSettings(VideoSettings):
        gain: float = 1.0

    assert "gain" not in OwnSettings(gain=2.0).unread_settings


@pytest.mark.slow
def test_the_fast_network_loads_neither_teacher_nor_interpolation():
    code = "import sys, workloads.super_resolution.integer.task, workloads.super_resolution.loading as loading\n"
    code += "loading.load_network('shipped:fast-x4'); print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    others = ("workloads.super_resolution.distilled", "workloads.interpolation")
    assert "workloads.super_resolution.integer.fast" in modules
    assert [name for name in modules if name.startswith(others)] == []
