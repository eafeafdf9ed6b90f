"""Each cell of the manual's table of export formats is true. The first preset of a row runs in CI."""

import re
import sys
from typing import NamedTuple

import pytest
from support.common import need
from support.families import SOURCES, TINY_RUNS
from support.manual import read_section
from support.plugin_package import install_owls
from support.predict import stored_run
from support.tiny_xclip import write_tiny_xclip

from neurofed.api import trained_model
from neurofed.errors import ConfigError
from neurofed.options.spec import resolve_workload_name
from neurofed.v1.control_pb2 import RunSpec
from workloads import registry

YOUR_OWN = "your own"
FILES = {"images": ".png", "videos": ".mp4", "event recordings": ".dat"}
SMALL_SETTINGS = {(case.split()[0], tiny.preset): tiny.settings for case, tiny in reversed(TINY_RUNS.items())} | {
    ("image-classification", "clip"): "backbone=CLIP size=80",
    ("image-classification", "fedsnn-cifar10"): "width=0.1 partition=iid",
    ("tclsta", "clip"): "backbone=CLIP size=64 frames=4",
    ("tclsta", "kinetics"): "backbone=RESNET size=32 frames=3 frozen_backbone=XCLIP",
    ("tclsta", "fed-nmnist"): "width=0.1",
    ("tclsta", "fed-dvs-gesture"): "width=0.1",
}
OWN_MODULES = {
    "a `Sequential`": "nn.Sequential(SpikingLinear(4, 8), Readout(8, 2))",
    "a module with its own `forward`": "Own(4, 2)",
}
OWN_PACKAGE = """from torch import nn
import neurofed
from neuro_engine.layers import Readout, SpikingLinear

class Own(nn.Linear):
    def forward(self, x):
        return super().forward(x).tanh().mean(1)

WORKLOAD = neurofed.define_workload(lambda: {module}, load=list, input_shape=(6, 4), classes=2, name="owls")
"""


class Row(NamedTuple):
    workload: str
    presets: str
    safetensors: str
    onnx: str
    reads: str
    nir: str

    @property
    def name(self):
        return resolve_workload_name(self.workload.strip("`"))

    def list_presets(self):
        return list(registry.load(self.name).presets) if self.presets == "all" else re.findall("`(.+?)`", self.presets)


TABLE = re.findall(r"^\| (.*) \|$", read_section("predict", "Export the model").partition("\n### ")[0], re.MULTILINE)
ROWS = [Row(*map(str.strip, line.split("|"))) for line in TABLE[1:]]
BUILT_IN = [row for row in ROWS if row.workload != YOUR_OWN]
PRESETS = [
    pytest.param(row, preset, id=f"{row.name}-{preset}", marks=pytest.mark.drill if number else pytest.mark.slow)
    for row in BUILT_IN
    for number, preset in enumerate(row.list_presets())
]


def assert_row(row, run, folder):
    need("nir", "interop")
    runtime = need("onnxruntime", "onnx")
    stored_run(folder, "r", run)
    model, found, refusals = trained_model.load_from_run("r", folder), {}, []
    for ending in ("safetensors", "onnx", "nir"):
        try:
            trained_model.write(model, folder / f"m.{ending}")
        except ConfigError as error:
            refusals.append(error)
        found[ending] = "yes" if (folder / f"m.{ending}").exists() else "no"
    assert found == {"safetensors": row.safetensors, "onnx": row.onnx, "nir": row.nir}, refusals
    assert trained_model.read(folder / "m.safetensors").weights.keys() == model.weights.keys()
    reads = ""
    if row.onnx == "yes":
        endings = runtime.InferenceSession(folder / "m.onnx").get_modelmeta().custom_metadata_map["endings"]
        kinds = [kind for kind, ending in FILES.items() if f'"{ending}"' in endings]
        reads = "arrays" if endings == '[".npy"]' else " and ".join(kinds)
    assert reads == row.reads


@pytest.mark.parametrize("workload", sorted({row.name for row in BUILT_IN}))
def test_each_preset_is_in_one_row(workload):
    listed = [preset for row in BUILT_IN if row.name == workload for preset in row.list_presets()]
    assert sorted(listed) == sorted(registry.load(workload).presets)


@pytest.mark.parametrize(("row", "preset"), PRESETS)
def test_a_preset_has_the_formats_of_its_row(row, preset, tmp_path):
    if row.name in ("tclsta", "video-captioning"):
        need("av", "video")
    sources = SOURCES | {"XCLIP": write_tiny_xclip}
    settings = dict(pair.split("=") for pair in SMALL_SETTINGS.get((row.name, preset), "").split())
    settings |= {name: str(sources[value](tmp_path)) for name, value in settings.items() if value in sources}
    if row.name in ("tclsta", "image-classification"):
        settings["classes"] = "left,right"
    assert_row(row, RunSpec(workload=row.name, preset=preset, data="own", settings=settings), tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("row", [row for row in ROWS if row.workload == YOUR_OWN], ids=lambda row: row.nir)
def test_a_users_module_has_the_formats_of_its_row(row, tmp_path, monkeypatch):
    (module,) = (module for start, module in OWN_MODULES.items() if row.presets.startswith(start))
    (install_owls(tmp_path / "site", monkeypatch) / "__init__.py").write_text(OWN_PACKAGE.format(module=module))
    try:
        assert_row(row, RunSpec(workload="owls", preset="small", data="own"), tmp_path)
    finally:
        sys.modules.pop("owls", None)
