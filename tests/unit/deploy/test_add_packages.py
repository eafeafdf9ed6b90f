"""`add_packages.sh` with real pip, tiny wheels that behave like torch's, and indexes in folders."""

import os
import subprocess
import sys
import sysconfig
import zipfile
from pathlib import Path

import pytest

SCRIPT = Path(__file__).resolve().parents[3] / "deploy/edge/add_packages.sh"
pytestmark = pytest.mark.slow


def write_wheel(folder, name, version, code, *needs, entry_points=""):
    folder.mkdir(parents=True, exist_ok=True)
    path, info = folder / f"{name}-{version}-py3-none-any.whl", f"{name}-{version}.dist-info"
    requirements = "".join(f"Requires-Dist: {need}\n" for need in needs)
    with zipfile.ZipFile(path, "w") as wheel:
        wheel.writestr(f"{name}/__init__.py", f"__version__ = {version!r}\n{code}")
        wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{requirements}")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{info}/entry_points.txt", entry_points)
        wheel.writestr(f"{info}/RECORD", "".join(f"{member},,\n" for member in [*wheel.namelist(), f"{info}/RECORD"]))
    return path


def publish(index, name, version, for_torch):
    """Like the real wheels, this one accepts each build of torch, and loads with only one."""
    code = f"import torch\nif torch.__version__ != {for_torch!r}: raise RuntimeError('operator nms does not exist')"
    wheel = write_wheel(index / name, name, version, code)
    with (index / name / "index.html").open("a") as page:
        page.write(f'<a href="{wheel.name}">{wheel.name}</a>\n')


@pytest.fixture
def add_package(tmp_path):
    """Installs a package with this code and these dependencies beside a torch for CPUs."""
    board = tmp_path / "board"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", board], check=True)
    [site] = board.glob("lib/*/site-packages")
    (site / "pip").symlink_to(Path(sysconfig.get_path("purelib"), "pip"))
    for name, version in (("neurofed", "0.10.0"), ("torch", "2.9.1+cpu")):
        with zipfile.ZipFile(write_wheel(tmp_path, name, version, "")) as wheel:
            wheel.extractall(site)
    publish(tmp_path / "usual", "torchvision", "0.24.1", "2.9.1")
    publish(tmp_path / "usual", "torchaudio", "2.9.1", "2.9.1")
    publish(tmp_path / "usual", "torchaudio", "2.11.0", "2.11.0")
    variables = {
        "PATH": os.environ["PATH"],
        "PIP_CONFIG_FILE": os.devnull,
        "PIP_INDEX_URL": (tmp_path / "usual").as_uri(),
        "TORCH_INDEXES": (tmp_path / "torch").as_uri(),
    }

    def add(code, *needs):
        points = "[neurofed.workloads]\nleaves = leaves:WORKLOAD\n"
        wheel = write_wheel(tmp_path / "links", "leaves", "1", f"{code}\nWORKLOAD = 0", *needs, entry_points=points)
        command = ["sh", SCRIPT, board / "bin/python", wheel.parent, wheel]
        return subprocess.run(command, env=variables, capture_output=True, text=True, check=False)

    return add


def test_torchvision_and_torchaudio_come_from_the_index_of_the_installed_torch(add_package, tmp_path):
    publish(tmp_path / "torch/cpu", "torchvision", "0.24.1+cpu", "2.9.1+cpu")
    publish(tmp_path / "torch/cpu", "torchaudio", "2.9.1+cpu", "2.9.1+cpu")
    code = "import torchaudio, torchvision; print(torchaudio.__version__, torchvision.__version__)"
    done = add_package(code, "torchvision", "torchaudio")
    assert (done.returncode, done.stdout) == (0, "2.9.1+cpu 0.24.1+cpu\n"), done.stderr


def test_without_a_fitting_torchvision_the_installation_fails(add_package):
    done = add_package("def load(): import torchvision", "torchvision")
    assert done.returncode
    assert done.stderr.splitlines()[-1].startswith("torchvision 0.24.1 does not load with torch 2.9.1+cpu")


@pytest.mark.parametrize(
    ("code", "fails", "text"),
    [
        ("import cv3", True, "leaves:WORKLOAD of the package leaves (ModuleNotFoundError: No module named 'cv3')"),
        ("open(__path__[0] + '/table.csv')", True, "FileNotFoundError"),
        ("open('/data/mounted-later.npz')", False, "is not checked, because it reads /data/mounted-later.npz"),
    ],
)
def test_each_entry_point_is_imported(add_package, code, fails, text):
    done = add_package(code)
    assert bool(done.returncode) == fails
    assert text in done.stderr.splitlines()[-1]
