"""The code of released versions trains and answers beside today's as one version does alone, or is refused by name."""

import dataclasses
import json
import subprocess
import sys
from importlib.metadata import distribution
from pathlib import Path

import pytest
from PIL import Image
from sklearn.datasets import load_digits
from support.backbones import write_tiny_resnet
from support.testbed.processes import free_port

from neurofed.client import AggregatorClient
from neurofed.options.earlier_presets import add_earlier_values
from server.boards.project_files import PACKAGES
from workloads import registry

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

ROOT = Path(__file__).resolve().parents[2]
COMMITS = {"0.5.0": "4d13a6c4", "0.6.0": "98202758", "0.7.0": "5526de31", "0.8.0": "78dfdcee"}
CHANGED_PRESETS = {
    ("image-classification", "fine-tuned"),
    ("image-classification", "resnet18"),
    ("image-classification", "resnet18-counts"),
    ("image-classification", "traffic-signs"),
    ("tclsta", "loose"),
    ("video-captioning", "pretrained"),
    ("video-captioning", "clip"),
}
IMAGES = ("--workload=image-classification", "--preset=fine-tuned", "--data=own", "--set=workload.size=16")
PRINT_PRESETS = """
import dataclasses, json
from workloads import registry
print(json.dumps([(w.name, p, dataclasses.asdict(s)) for w in registry.load_all() for p, s in w.presets.items()]))
"""


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    """The folder with the code of each version. Today's has none."""
    folders = {"today": None}
    for version, commit in COMMITS.items():
        archive = subprocess.run(["git", "archive", commit, *PACKAGES], cwd=ROOT, capture_output=True, check=False)
        if archive.returncode:
            pytest.skip("needs a clone with its history")
        folders[version] = tmp_path_factory.mktemp(commit)
        subprocess.run(["tar", "-x"], input=archive.stdout, cwd=folders[version], check=True)
        metadata = folders[version] / f"neurofed-{version}.dist-info"
        metadata.mkdir()
        (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: neurofed\nVersion: {version}\n")
        (metadata / "entry_points.txt").write_text(distribution("neurofed").read_text("entry_points.txt"))
    return folders


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    folder = tmp_path_factory.mktemp("data")
    write_tiny_resnet(folder / "tiny.safetensors")
    digits = load_digits(n_class=4)
    for number, place in enumerate(["board/train"] * 60 + ["board/test"] * 20 + ["new"] * 12):
        file = folder / place / str(digits.target[number]) / f"{number}.png"
        file.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray((digits.images[number] * 15).astype("uint8")).save(file)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("NEUROFED_KERNELS", "reference")  # else each version compiles its own
        yield folder


def start_board(federation, data, source, address=""):
    """Returns the process, and the address at which it predicts."""
    port = free_port()
    options = ("--name", "board", "--threads", "1", "--state-dir", "state", "--data", f"own={data}/board")
    serving = ("--trust-aggregator", "--serve", f"127.0.0.1:{port}")
    board = federation.start("worker", "join", address or federation.address, *options, *serving, source=source)
    federation.wait_for_join(board)
    return board, f"127.0.0.1:{port + 1}"


def read_board(federation):
    with AggregatorClient(federation.address) as client:
        return client.workers()[0]


def train(federation, data, run_id, *options, task=IMAGES):
    """Returns the digest of the trained model."""
    run = (*task, "--workers", "1", "--rounds", "1")
    settings = ("--set", f"workload.backbone={data}/tiny.safetensors") if task == IMAGES else ()
    done = federation.command("submit", "--address", federation.address, "--run-id", run_id, *run, *settings, *options)
    assert done.returncode == 0, done.stderr
    report = federation.runs / run_id / "report.json"
    federation.wait_until(report.exists, "the report")
    stored = json.loads(report.read_text())
    assert stored["state"] == "completed", stored["reason"]
    return stored["rounds"][0]["model_sha256"]


def predict(federation, data, address, run_id):
    kept = (run_id, federation.wait_for(run_id, "model_chosen").model_chosen.model_round)
    federation.wait_until(lambda: kept in [(m.run_id, m.round) for m in read_board(federation).models], "the model")
    done = federation.command("predict", str(data / "new"), "--worker", address, "--json")
    assert done.returncode == 0, done.stderr
    return [json.loads(line)["classes"] for line in done.stdout.splitlines()]


@pytest.mark.parametrize("version", COMMITS)
def test_each_changed_value_of_a_preset_is_known(sources, version):
    """Stored runs need `earlier_presets`."""
    printed = subprocess.check_output([sys.executable, "-c", PRINT_PRESETS], cwd=sources[version])
    for name, preset, values in json.loads(printed):
        earlier = add_earlier_values(name, preset, version, {})
        settings = registry.load(name).settings(preset, earlier)
        defaults = {field.name: field.default for field in dataclasses.fields(settings)}
        assert dataclasses.asdict(settings) == {**defaults, **values}, (name, preset)
        assert not earlier or (name, preset) in CHANGED_PRESETS
