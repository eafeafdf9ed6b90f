"""Programs and plug-ins import modules by the paths that they had when they were written."""

import importlib.util
import pkgutil
import subprocess
import sys
from pathlib import Path

import pytest

import neuro_engine.moved
import neurofed.moved

RELEASED = Path(__file__).with_name("released_modules.txt").read_text().splitlines()
"""Every module of versions 0.1 to 0.5, and those that were added since."""
pytestmark = pytest.mark.filterwarnings("ignore:.* has moved:DeprecationWarning")


@pytest.mark.slow
def test_every_released_module_can_be_imported():
    for module in RELEASED:
        if module == "neurofed.__main__":  # its import runs the command
            assert importlib.util.find_spec(module)
        else:
            importlib.import_module(module)


@pytest.mark.slow
def test_every_name_of_a_released_manual_example_or_template_exists():
    for name in Path(__file__).with_name("documented_names.txt").read_text().splitlines():
        assert pkgutil.resolve_name(name) is not None, name


@pytest.mark.parametrize("moved", [neuro_engine.moved.MOVED, neurofed.moved.MOVED], ids=["neuro_engine", "neurofed"])
def test_an_old_path_gives_the_module_at_its_new_place(moved):
    for old, new in moved.items():
        assert importlib.import_module(old) is importlib.import_module(new), old


@pytest.mark.slow
@pytest.mark.parametrize("old", ["neuro_engine.chip_schema", "neurofed.files"])
def test_an_old_path_warns_at_the_line_that_imports_it(old):
    new = {**neuro_engine.moved.MOVED, **neurofed.moved.MOVED}[old]
    done = subprocess.run([sys.executable, "-c", f"import {old}"], capture_output=True, text=True, check=True)
    assert done.stderr.startswith(f"<string>:1: DeprecationWarning: {old} has moved: import {new} instead")


def test_a_package_whose_modules_moved_to_several_others_still_has_them():
    from workloads.super_resolution.networks import bands, unet

    assert bands.__name__ == "workloads.super_resolution.common.bands"
    assert unet.__name__ == "workloads.super_resolution.distilled.unet"


def test_packages_that_were_modules_still_have_their_names():
    from neurofed.cli.hardware import profile
    from neurofed.cli.hardware.commands import profile as profile_at_its_new_place
    from server.fleet import FleetService
    from server.fleet.service import FleetService as FleetServiceAtItsNewPlace
    from server.runs import RunManager
    from server.runs.queue import RunManager as RunManagerAtItsNewPlace

    assert profile is profile_at_its_new_place
    assert FleetService is FleetServiceAtItsNewPlace
    assert RunManager is RunManagerAtItsNewPlace
    with pytest.raises(ImportError):
        from server.fleet import nothing_of_that_name  # noqa: F401
