"""`data check` and `data split` end with their result and the next step, and print nothing twice."""

import shlex

import pytest
from click.testing import CliRunner
from PIL import Image

from neurofed.cli import cli


def invoke(line):
    result = CliRunner().invoke(cli, shlex.split(line), catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.stdout


@pytest.fixture(autouse=True)
def _pairs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, side, count in (("HR", 32, 9), ("LR", 8, 8)):
        folder = tmp_path / "my pairs" / name
        folder.mkdir(parents=True)
        for number in range(count):
            Image.new("L", (side, side), 20 * number).save(folder / f"{number}.png")


@pytest.mark.parametrize(("start", "folder"), [(".", "'my pairs'"), ("my pairs", ".")])
def test_check_ends_with_its_result_and_a_command_that_works(monkeypatch, start, folder):
    monkeypatch.chdir(start)
    *_, result, advice = invoke(f"data check {folder} --workload super-resolution --preset fast").splitlines()
    assert result == "the workload super-resolution can train on this folder, but see the findings above"
    assert "neurofed run --data" in invoke(advice.partition(": neurofed ")[2])


def test_check_of_a_workers_folder_suggests_a_run():
    invoke("data split 'my pairs' parts")
    options = "--workload super-resolution --preset fast"
    assert invoke(f"data check parts/worker-0 {options}").endswith(f"neurofed run --data parts {options}\n")


def test_split_names_an_image_without_a_partner_once():
    assert invoke("data split 'my pairs' parts").count("HR/8.png") == 1
