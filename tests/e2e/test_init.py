"""`neurofed init` makes a project that trains as it is."""

from __future__ import annotations

import json
import tomllib
from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner, Result
from PIL import Image
from support.processes import as_installed, run

from neuro_engine.extras import pip_command
from neurofed.cli import cli
from neurofed.errors import ConfigError


def _init(*arguments: str) -> Result:
    return CliRunner().invoke(cli, ["init", *arguments])


@pytest.mark.slow
def test_a_new_project_trains_with_its_workload_and_its_chip(tmp_path: Path) -> None:
    project = tmp_path / "Bird_songs"
    made = json.loads(_init(str(project), "--json").stdout)
    assert made["workload"] == "bird-songs"
    assert {Path(file).relative_to(project).as_posix() for file in made["files"]} == {
        "README.md",
        "bird_songs/__init__.py",
        "bird_songs/data.py",
        "bird_songs/model.py",
        "make_sites.py",
        "my_chip.toml",
        "pyproject.toml",
        "run.toml",
        "test_bird_songs.py",
    }
    assert "from bird_songs.model import create_model" in (project / "bird_songs" / "__init__.py").read_text()
    command = ("run", "run.toml", "--workers", "2", "--http", "off", "--json", "--rounds", "2")
    done = run(*command, folder=project, environment=as_installed(project, tmp_path / "site"))
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    assert (report["workload"], report["preset"], report["workers"]) == ("bird-songs", "small", 2)
    assert report["strategy"] == "norm-clipping"
    assert report["settings"] == {"hidden": 64}
    assert {worker["chip"] for worker in report["fleet"]} == {"my_chip"}
    assert report["final"]["energy_j"] > 0
    assert report["final"]["accuracy"] > 0.3  # ten classes


@pytest.mark.slow
def test_a_new_project_trains_on_each_sites_file_and_passes_its_tests(tmp_path: Path) -> None:
    project = tmp_path / "bird-songs"
    _init(str(project))
    environment = as_installed(project, tmp_path / "site")
    tests = run("-q", "-p", "no:cacheprovider", module="pytest", folder=project, environment=environment)
    assert tests.returncode == 0, tests.stdout + tests.stderr
    assert run(module="make_sites", folder=project, environment=environment).returncode == 0
    command = ("run", "--workload", "bird-songs", "--rounds", "3", "--workers", "2", "--http", "off", "--json")
    done = run(*command, "--data", "site=parts", folder=project, environment=environment)
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    assert [one["examples"] for one in report["data"]["workers"]] == [288, 288]
    assert report["final"]["accuracy"] > 0.3  # ten classes
    Image.fromarray(np.eye(20, dtype=np.uint8) * 255).save(project / "stroke.png")
    command = ("predict", "stroke.png", "--run", report["run_id"], "--top", "10", "--json")
    done = run(*command, folder=project, environment=environment)
    assert done.returncode == 0, done.stderr
    assert {entry["class"] for entry in json.loads(done.stdout)["classes"]} == set("0123456789")


@pytest.mark.parametrize("name", ["1st", "schön!"])
def test_a_folder_whose_name_cannot_be_a_workloads_is_refused(tmp_path: Path, name: str) -> None:
    result = _init(str(tmp_path / name))
    assert isinstance(result.exception, ConfigError)
    assert not (tmp_path / name).exists()


def test_the_project_is_installed_for_this_python_and_asks_no_index_for_neurofed(tmp_path: Path) -> None:
    project = tmp_path / "bird songs"
    assert f"cd '{project}'; {pip_command('-e', '.')};" in _init(str(project)).output
    assert "neurofed" not in tomllib.loads((project / "pyproject.toml").read_text())["project"]["dependencies"]


def test_nothing_is_written_over(tmp_path: Path) -> None:
    (tmp_path / "project").mkdir()
    (tmp_path / "project" / "README.md").write_text("mine")
    result = _init(str(tmp_path / "project"))
    assert isinstance(result.exception, ConfigError)
    assert (tmp_path / "project" / "README.md").read_text() == "mine"
