"""A stored run of a released version names its preset, so the values that the preset had must be known."""

import dataclasses
import json
import subprocess
import sys

import pytest
from support.releases import COMMITS, unpack_release

from neurofed.compat.presets import find_earlier_preset
from workloads import registry
from workloads.stored_settings import restore_settings

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

PRINT_PRESETS = """
import dataclasses, json, pathlib
from workloads import registry
names = [name for name in registry.available() if pathlib.Path("workloads", name.replace("-", "_")).is_dir()]
print(json.dumps([(n, p, dataclasses.asdict(s)) for n in names for p, s in registry.load(n).presets.items()]))
"""


@pytest.mark.parametrize("version", COMMITS)
def test_a_stored_run_gets_the_values_that_its_preset_had(tmp_path, version):
    printed = subprocess.check_output([sys.executable, "-c", PRINT_PRESETS], cwd=unpack_release(version, tmp_path))
    for name, preset, values in json.loads(printed):
        settings = restore_settings(registry.load(name), preset, find_earlier_preset(name, preset, version, {}), {})
        assert dataclasses.asdict(settings).items() >= values.items(), (name, preset)
