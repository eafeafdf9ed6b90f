"""One function chooses workload and preset, from what the workers offer."""

import pytest

from neurofed.errors import ConfigError
from server.web.submission import list_choices, read_spec
from worker.data.offers import FolderWatch
from workloads.choice import choose_workload


def offer(folder, files, disclosure="classes"):
    for name in files.split():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text("file,caption\n1.mp4,a dog runs\n")
    watch = FolderWatch({"own": folder}, disclosure)
    watch.look()
    return watch.offers[0]


@pytest.mark.parametrize(
    ("files", "workload", "preset"),
    [
        ("a/1.png b/2.png", "image-classification", "pretrained"),
        ("1.png 2.png", "super-resolution", "fast"),
        ("a/1.mp4 b/2.mp4", "tclsta", "fused"),
        ("a/1.aedat b/2.aedat", "tclsta", "events"),
        ("1.mp4 captions.csv", "video-captioning", "pretrained"),
    ],
)
def test_the_page_and_its_route_choose_as_the_commands_do(tmp_path, files, workload, preset):
    offers = [offer(tmp_path, files)] * 3
    assert choose_workload("own", offers)[:3] == (workload, preset, 3)
    assert list_choices(offers)[0].items() >= {"data": "own", "workload": workload, "preset": preset}.items()
    run = read_spec(b'{"data": "own"}', offers)
    assert (run.workload, run.preset, run.workers) == (workload, preset, 3)


@pytest.mark.parametrize(
    ("settings", "preset"),
    [
        ({"backbone": "resnet50.safetensors"}, "pretrained"),
        ({"collaboration": "per-class"}, "pretrained"),
        ({"lr": "0.002"}, "fused"),
        ({"backbone": "resnet18.safetensors", "frozen_backbone": "hog"}, "fused"),
    ],
)
def test_settings_of_the_frozen_video_preset_keep_their_meaning(tmp_path, settings, preset):
    assert choose_workload("own", [offer(tmp_path, "a/1.mp4 b/2.mp4")], settings).preset == preset


@pytest.mark.parametrize("disclosure", ["size", "name"])
def test_withheld_classes_are_not_taken_for_super_resolution(tmp_path, disclosure):
    offers = [offer(tmp_path, "a/1.png b/2.png", disclosure)]
    assert list_choices(offers) == []
    with pytest.raises(ConfigError, match=r"do not report .*: add --workload"):
        choose_workload("own", offers)


def test_workers_with_another_kind_of_data_are_not_waited_for(tmp_path):
    offers = [
        offer(tmp_path / "1", "a/1.png a/2.png b/3.png"),
        offer(tmp_path / "2", "a/1.png b/2.png", "name"),
        offer(tmp_path / "3", "a/1.mp4 b/2.mp4"),
    ]
    assert choose_workload("own", offers) == ("image-classification", "pretrained", 2, "3 images of 2 classes")
