"""benchmarks.fine_tuning reports a mean only with all seeds, and its ReLU networks have no spikes."""

import shutil
from pathlib import Path
from xml.etree import ElementTree

import pytest
import torch

from benchmarks.fine_tuning.__main__ import FROZEN, NETWORKS, SKEWED, TUNED, Plan, list_targets, summarise
from benchmarks.fine_tuning.figure import draw
from benchmarks.fine_tuning.from_scratch import FROM_SCRATCH
from benchmarks.pretrained.photos import PhotoSet
from neuro_engine.trace import Engine, Trace


def make_row(variant, seed, accuracy):
    costs = dict.fromkeys(("run_cpu_s", "worker_bytes_up", "training_j_modelled", "prediction_j_modelled"), accuracy)
    return {"variant": variant, "set": "signs", "seed": seed, "accuracy": accuracy, **costs}


@pytest.mark.parametrize("top", ["", "blood"])
def test_an_archive_is_read_with_and_without_a_top_folder(tmp_path, monkeypatch, top):
    for name in ("train/basophil/1.jpg", "train/platelet/2.jpg", "test/platelet/3.jpg"):
        (file := tmp_path / "packed" / top / name).parent.mkdir(parents=True)
        file.touch()
    shutil.make_archive(tmp_path / "images/blood", "gztar", tmp_path / "packed")
    monkeypatch.setenv("NEUROFED_DATA", str(tmp_path))
    photos = PhotoSet.unpack("blood", tmp_path)
    assert (photos.name, photos.classes, photos.list_test().labels.tolist()) == ("blood", ["basophil", "platelet"], [1])


def test_a_target_needs_all_seeds():
    rows = [*(make_row(TUNED, seed, 0.87 + seed / 50) for seed in range(3)), make_row(SKEWED, 0, 0.9)]
    accuracy, skewed, *_ = list_targets(rows, Plan([PhotoSet(Path("signs"))], PhotoSet(Path("photos"))))
    assert (round(accuracy["value"], 3), accuracy["met"]) == (0.89, True)
    assert (skewed["value"], skewed["met"]) == (None, False)


def test_the_figure_has_a_point_for_each_network_in_both_charts(tmp_path):
    names = (*NETWORKS, TUNED, FROZEN)
    draw(list(summarise([make_row(name, 0, 0.1 * n) for n, name in enumerate(names, 1)])), tmp_path / "figure.svg")
    charts = ElementTree.parse(tmp_path / "figure.svg").findall(".//{*}svg")
    assert [len(chart.findall(".//{*}circle")) for chart in charts] == [len(names)] * 2


def test_each_layer_of_a_relu_network_is_billed_for_values():
    settings = FROM_SCRATCH.settings("small", {**NETWORKS["ReLU, quarter width"], "data": "own", "classes": "a,b"})
    model, trace = FROM_SCRATCH.prepare(settings, 0).build_model(), Trace()
    with model.recording(trace):
        model(torch.randn(1, 2, 3, 32, 32))
    assert len(trace.layers) == 5
    assert all(trace.count(layer, Engine.FP).multiplies for layer in trace.layers)
