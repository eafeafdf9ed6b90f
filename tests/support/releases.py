"""The code of a released version, from the history of this clone."""

import subprocess
from importlib.metadata import distribution
from pathlib import Path

import pytest

from server.boards.project_files import PACKAGES

ROOT = Path(__file__).resolve().parents[2]
COMMITS = {
    "0.1.0": "bbfda05",
    "0.2.0": "56632f8",
    "0.3.0": "14e04a4f",
    "0.4.0": "11feaa6a",
    "0.5.0": "4d13a6c4",
    "0.6.0": "98202758",
    "0.7.0": "5526de31",
    "0.8.0": "78dfdcee",
    "0.9.0": "27386827",
    "0.10.0": "63065e5c",
}


def unpack_release(version: str, folder: Path, *other_paths: str) -> Path:
    """Fill a folder, from which Python then imports that version. Without the history, the test is skipped."""
    archive = subprocess.run(
        ["git", "archive", COMMITS[version], *PACKAGES, *other_paths], cwd=ROOT, capture_output=True, check=False
    )
    if archive.returncode:
        pytest.skip("needs a clone with its history")
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=folder, check=True)
    metadata = folder / f"neurofed-{version}.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: neurofed\nVersion: {version}\n")
    (metadata / "entry_points.txt").write_text(distribution("neurofed").read_text("entry_points.txt") or "")
    return folder
