"""Nothing that we pack has a file that merely lies in the clone."""

import io
import os
import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ed25519
from PIL import Image
from support.common import need
from support.docker import need_engine

from neurofed.errors import CredentialsError
from server.boards import installer
from server.boards.project_files import PACKAGES, find_project_files, is_in_package

ROOT = Path(__file__).resolve().parents[3]
KEY = ed25519.Ed25519PrivateKey.generate().private_bytes(
    serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
)
FOLDERS = (*PACKAGES, "workloads/super_resolution", "deploy/edge", "deploy/docker", "deploy/flower/neurofed_app")


@pytest.fixture
def clone(tmp_path):
    """The project without git, and with an owner's files in each folder that is packed."""
    root = tmp_path / "clone"
    shutil.copytree(ROOT / "deploy", root / "deploy")
    for name in (*find_project_files(ROOT), "CHANGELOG.md"):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, root / name)
    for folder in FOLDERS:
        Image.new("L", (4, 4)).save(root / folder / "owners.png")
        for ending in ("key", "json", "py", "sh"):
            (root / folder / f"owners.{ending}").write_bytes(KEY)
    return root


def list_installer(root, monkeypatch, authority=b"certificate"):
    monkeypatch.setattr(installer, "_ROOT", root)
    with tarfile.open(fileobj=io.BytesIO(installer.pack_source.__wrapped__(authority))) as archive:
        return set(archive.getnames())


def select_owners(names):
    assert names
    return sorted(name for name in names if name.rpartition("/")[2].startswith("owners."))


def test_the_list_has_the_files_that_git_knows():
    if not (ROOT / ".git").exists():
        pytest.skip("needs a clone")
    known = subprocess.check_output(["git", "ls-files", *PACKAGES, "deploy/edge"], cwd=ROOT, text=True).splitlines()
    assert {name for name in find_project_files(ROOT) if "/" in name} == set(known), "run `make files`"


@pytest.mark.slow
def test_installer_archive_and_wheel_have_only_our_files(clone, tmp_path, monkeypatch):
    ours = find_project_files(ROOT).keys()
    assert list_installer(clone, monkeypatch) == {*ours, "PKG-INFO", "deploy/edge/ca.crt"}
    command = [sys.executable, "-m", "hatchling", "build", "--directory", str(tmp_path)]
    subprocess.run(command, cwd=clone, env={**os.environ, "CC": "no-compiler"}, check=True, capture_output=True)
    with tarfile.open(next(tmp_path.glob("*.tar.gz"))) as archive:
        assert sorted(name.partition("/")[2] for name in archive.getnames()) == sorted(
            [*ours, "PKG-INFO", "CHANGELOG.md"]
        )
    with zipfile.ZipFile(next(tmp_path.glob("*.whl"))) as wheel:  # images install this wheel
        assert select_owners(wheel.namelist()) == []
        assert set(wheel.namelist()) >= set(filter(is_in_package, ours))
        wheel.extractall(tmp_path / "site")
    (tmp_path / "site/server/owners.key").write_bytes(KEY)
    assert list_installer(tmp_path / "site", monkeypatch) == list_installer(clone, monkeypatch)


@pytest.mark.slow
def test_a_release_folder_has_only_our_files(clone, tmp_path):
    """A script stands in for Python, which would build the wheel of the test above and download the dependencies."""
    python = tmp_path / "python"
    python.write_text('#!/bin/sh\n[ "$3" != wheel ] || { mkdir -p "$7" && touch "$7/neurofed-1-any.whl"; }\n')
    python.chmod(0o755)
    environment = {**os.environ, "PYTHON": str(python), "UV": "true"}
    subprocess.run([clone / "deploy/release.sh", "--only", "x86_64"], env=environment, check=True, capture_output=True)
    names = [path.name for path in (clone / "build/release/1/board-x86_64").iterdir()]
    assert "install.sh" in names
    assert select_owners(names) == []


@pytest.mark.slow
def test_the_builder_of_images_gets_all_our_files_and_no_key_or_image(clone):
    patterns = [line for line in (ROOT / ".dockerignore").read_text().splitlines() if not line.startswith("#")]
    sent = need("docker.utils.build", "docker").exclude_paths(str(clone), patterns)
    assert find_project_files(clone).keys() - sent == set(), "add these to .dockerignore"
    assert [name for name in select_owners(sent) if not name.endswith((".py", ".sh"))] == []


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:GitWildMatchPattern")
def test_the_flower_app_has_only_our_files(clone):
    from flwr.cli.build import build_fab_from_disk

    with zipfile.ZipFile(io.BytesIO(build_fab_from_disk(clone / "deploy/flower"))) as app:
        assert "neurofed_app/client_app.py" in app.namelist()
        assert select_owners(app.namelist()) == []


@pytest.mark.slow
def test_a_key_inside_one_of_our_files_is_refused(clone, monkeypatch):
    with pytest.raises(CredentialsError, match="the CA contains a private key"):
        list_installer(clone, monkeypatch, KEY)
    (clone / "README.md").write_bytes(KEY)
    with pytest.raises(CredentialsError, match=r"README\.md contains a private key"):
        list_installer(clone, monkeypatch)


@pytest.mark.slow
def test_an_added_workload_travels_without_its_data(clone):
    (clone / "workloads/mine").mkdir()
    for name in ("__init__.py", "task.py", "photo.png"):
        (clone / "workloads/mine" / name).touch()
    project = clone / "pyproject.toml"
    project.write_text(project.read_text().replace("\ntclsta = ", '\nmine = "workloads.mine.task:WORKLOAD"\ntclsta = '))
    added = find_project_files(clone).keys() - find_project_files(ROOT).keys()
    assert added == {"workloads/mine/__init__.py", "workloads/mine/task.py"}


@pytest.mark.drill
def test_a_built_image_has_only_our_files(clone):
    need_engine().close()
    shutil.copy(ROOT / ".dockerignore", clone)
    tag = "neurofed-packed-files"
    build = ["docker", "build", "--file", "deploy/docker/Dockerfile", "--target", "server", "--tag", tag, "."]
    subprocess.run(build, cwd=clone, check=True)
    try:
        find = ["docker", "run", "--rm", "--network=none", "--user=0", "--entrypoint=find", tag, "/", "-xdev"]
        names = subprocess.check_output(find, text=True).splitlines()
    finally:
        subprocess.run(["docker", "rmi", tag], check=True)
    assert "/opt/package/server/boards/installer.py" in names
    assert select_owners(names) == []
