"""The model of a run on a shared folder does not depend on that folder."""

import shutil

import pytest
from click.testing import CliRunner
from support.folders import write_folder, write_image

import neurofed
from neurofed.cli import cli


@pytest.mark.slow
def test_a_model_keeps_its_class_names_if_its_folder_changes_or_is_deleted(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    folder = tmp_path / "photos"
    write_folder(folder, write_image, train=8, test=4)
    image = shutil.copy(folder / "test/left/0.png", tmp_path)
    options = "--workload image-classification --preset tiny --workers 2 --rounds 1 --processes 1 --run-id pets"
    done = CliRunner().invoke(cli, f"simulate {options} --set workload.data=folder --set workload.folder=photos")
    assert done.exit_code == 0, done.output

    def predict():
        return [answer.scores for answer in neurofed.predict([image], run="pets")]

    first = predict()
    for split in ("train", "test"):
        (folder / split / "left").rename(folder / split / "zebra")
    assert predict() == first
    shutil.rmtree(folder)
    assert predict() == first
