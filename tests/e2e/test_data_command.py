"""`neurofed data` with scikit-learn's scans of digits, written as files."""

from __future__ import annotations

import json
import os
import re
import subprocess
from pathlib import Path

import numpy as np
import pytest
from PIL import Image
from sklearn.datasets import load_digits
from support.processes import run

pytestmark = pytest.mark.e2e


def neurofed(*arguments: object) -> subprocess.CompletedProcess[str]:
    return run("data", *map(str, arguments), folder=Path.cwd(), environment={**os.environ, "COLUMNS": "100"})


@pytest.fixture(scope="module")
def digits(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """600 scans, about 60 of each digit."""
    folder = tmp_path_factory.mktemp("data") / "my digits"
    scans, labels = load_digits(return_X_y=True)
    for number, (scan, label) in enumerate(zip(scans[:600], labels, strict=False)):
        (folder / str(label)).mkdir(parents=True, exist_ok=True)
        grey = np.rint(scan.reshape(8, 8) * 255 / 16).astype(np.uint8)
        Image.fromarray(grey).save(folder / str(label) / f"{number:04}.png")
    return folder


def test_a_folder_is_divided_over_workers(digits: Path, tmp_path: Path) -> None:
    done = neurofed("split", digits, tmp_path / "parts", "--workers", 3, "--partition", "dirichlet", "--first", 1)
    assert (done.returncode, done.stderr) == (0, "")
    layout, head, *rows, advice = [
        line.split() for line in done.stdout.splitlines() if line.split() and "─" not in line
    ]
    assert " ".join(layout) == "layout: CLASS/FILE; held out: a tenth, by name"
    assert advice[-4:] == ["neurofed", "run", "--data", str(tmp_path / "parts")]
    assert head == ["worker-1", "worker-2", "worker-3"]
    assert [name for name, *_ in rows] == [*"0123456789", "all"]
    for column, worker in enumerate(head, 1):
        files = [len(list((tmp_path / "parts" / worker).glob(f"{digit}/*.png"))) for digit in range(10)]
        assert [int(row[column]) for row in rows] == [*files, sum(files)]
    assert sum(map(int, rows[-1][1:])) == 600
    again = neurofed("split", digits, tmp_path / "parts")
    assert (again.returncode, "is not an empty folder" in again.stderr) == (10, True)


def test_what_has_been_divided_is_told_as_json(digits: Path, tmp_path: Path) -> None:
    told = json.loads(neurofed("split", digits, tmp_path / "parts", "--partition", "classes", "--json").stdout)
    assert told["copied"] == 0
    assert told["parts"].keys() == {f"worker-{number}" for number in range(5)}
    assert all(len([n for n in part.values() if n]) <= 4 for part in told["parts"].values())


def test_an_option_that_would_change_nothing_is_refused(digits: Path, tmp_path: Path) -> None:
    done = neurofed("split", digits, tmp_path / "parts", "--alpha", "0.1")
    assert (done.returncode, "--partition dirichlet" in done.stderr) == (10, True)
    assert not (tmp_path / "parts").exists()


def test_a_folder_that_can_be_trained_on_is_counted(digits: Path) -> None:
    done = neurofed("check", digits, "--workload", "image-classification")
    assert (done.returncode, done.stderr) == (0, "")
    rows = [line.split() for line in done.stdout.splitlines()]
    training, held_out = next(map(int, row[1:]) for row in rows if row[:1] == ["all"])
    assert training + held_out == 600
    assert 40 < held_out < 80


def test_check_reports_duplicates_and_unreadable_files(digits: Path, tmp_path: Path) -> None:
    neurofed("split", digits, tmp_path / "parts", "--workers", 2)
    folder = tmp_path / "parts" / "worker-0"
    broken, *_, last = sorted((folder / "3").iterdir())
    whole = broken.read_bytes()
    broken.unlink()  # a hard link: the original must stay whole
    broken.write_bytes(whole[: len(whole) // 2])
    (folder / "4" / "copy.png").write_bytes(last.read_bytes())
    done = neurofed("check", folder, "--workload", "image-classification")
    assert done.returncode == 0
    assert "duplicates in several classes (1): keep the one in the right class" in done.stdout
    assert f"3/{last.name} | 4/copy.png" in done.stdout
    assert "unreadable (1): training leaves these files out" in done.stdout
    assert f"3/{broken.name} | cannot be read as an image" in done.stdout


def test_a_folder_that_cannot_be_trained_on_ends_with_10(digits: Path, tmp_path: Path) -> None:
    neurofed("split", digits, tmp_path / "parts", "--workers", 2)
    folder = tmp_path / "parts" / "worker-0"
    (folder / "1").rename(folder / "One")
    (folder / "2").rename(folder / "one")
    done = neurofed("check", folder, "--workload", "image-classification", "--json")
    told = json.loads(done.stdout)
    assert (done.returncode, told["trainable"]) == (10, False)
    assert "'One' and 'one'" in told["obstacle"]
    assert told["obstacle"] in done.stderr


@pytest.mark.parametrize(("folder", "workload"), [("absent", "image-classification"), (".", "video-classification")])
def test_a_missing_folder_and_a_workload_that_takes_none_end_with_10(
    tmp_path: Path, folder: str, workload: str
) -> None:
    assert neurofed("check", tmp_path / folder, "--workload", workload).returncode == 10


def test_the_commands_of_the_page_run_as_written(digits: Path, tmp_path: Path) -> None:
    page = Path(__file__).resolve().parents[2] / "docs" / "data.md"
    found = re.findall(r"^neurofed (data [^#\n]+)", page.read_text(), re.MULTILINE)
    found = [command for command in found if "ucf" not in command]  # test_published.py follows these
    commands = list(dict.fromkeys(map(str.strip, found)))  # one of them stands twice
    assert [command.split()[1] for command in commands] == ["check", "split"]
    (tmp_path / "my-videos").symlink_to(digits)
    for command in commands:
        assert run(*command.split(), folder=tmp_path).returncode == 0
    assert len(list((tmp_path / "video-parts").glob("worker-?/?/*.png"))) == 600
