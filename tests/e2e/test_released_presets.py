"""A stored run of a released version names its preset, so the values that the preset had must be known."""

import dataclasses
import json
import subprocess
import sys

import pytest
from support.releases import unpack_release

from neurofed.options.earlier_presets import add_earlier_values
from workloads import registry

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

CHANGED_PRESETS = {
    ("image-classification", "fine-tuned"),
    ("image-classification", "resnet18"),
    ("image-classification", "resnet18-counts"),
    ("image-classification", "traffic-signs"),
    ("tclsta", "loose"),
    ("video-captioning", "pretrained"),
    ("video-captioning", "clip"),
}
PRINT_PRESETS = """
import dataclasses, json
from workloads import registry
print(json.dumps([(w.name, p, dataclasses.asdict(s)) for w in registry.load_all() for p, s in w.presets.items()]))
"""


@pytest.mark.parametrize("version", ["0.5.0", "0.6.0", "0.7.0", "0.8.0"])
def test_each_changed_value_of_a_preset_is_known(tmp_path, version):
    printed = subprocess.check_output([sys.executable, "-c", PRINT_PRESETS], cwd=unpack_release(version, tmp_path))
    for name, preset, values in json.loads(printed):
        earlier = add_earlier_values(name, preset, version, {})
        settings = registry.load(name).settings(preset, earlier)
        defaults = {field.name: field.default for field in dataclasses.fields(settings)}
        assert dataclasses.asdict(settings) == {**defaults, **values}, (name, preset)
        assert not earlier or (name, preset) in CHANGED_PRESETS
